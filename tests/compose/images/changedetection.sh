# For dgtlmoon/changedetection.io. The wheels must fit Debian's Python.
bootstrap python3,ca-certificates,libmagic1,tzdata
/usr/bin/python3 -m pip install --quiet --root-user-action ignore --no-warn-conflicts --no-compile --target "$root/app" changedetection.io==0.60.10
# Its sample watches would ask for public sites.
sed -i "s/include_default_watches = True/include_default_watches = False/" "$root/app/changedetectionio/__init__.py"
mkdir "$root/datastore"
cat > "$dir/config.json" <<'END'
{"Cmd": ["python3", "bin/changedetection.io", "-d", "/datastore"], "WorkingDir": "/app",
 "Env": ["DISABLE_VERSION_CHECK=yes", "PYTHONPATH=/app", "PYTHONUNBUFFERED=1"]}
END
