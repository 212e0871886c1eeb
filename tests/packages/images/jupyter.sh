# Image: jupyter/base-notebook:lab-4.6.6
# Image: jupyter/pyspark-notebook:spark-4.3.0
debian $JAVA
account jovyan 1000:100 /home/jovyan /home/jovyan /home/jovyan/work
temurin jre 21
conda /opt/conda python=3.13
# With pandas and pyarrow, PySpark takes other code paths, which expect them on the workers too.
pip install --quiet --root-user-action ignore --no-warn-conflicts --no-compile --upgrade --target "$root/opt/conda/lib/python3.13/site-packages" \
    --python-version 3.13 --only-binary :all: jupyterlab==4.6.6 'pandas<3' pyarrow
cp -r "$root/opt/conda/lib/python3.13/site-packages/share" "$root/opt/conda/lib/python3.13/site-packages/etc" "$root/opt/conda"
script /opt/conda/bin/jupyter <<'END'
command=$1
shift
exec /opt/conda/bin/python3 "/opt/conda/lib/python3.13/site-packages/bin/jupyter-$command" "$@"
END
mkdir "$root/etc/jupyter"
echo 'c.ServerApp.ip = ""' > "$root/etc/jupyter/jupyter_server_config.py"
pip download --quiet --no-deps --dest "$dir/pypi" pyspark==4.3.0
tar --extract --file "$dir/pypi/pyspark-4.3.0.tar.gz" --directory "$root" --no-same-owner
from=$root/pyspark-4.3.0 to=$root/usr/local/spark
mkdir -p "$to/python"
mv "$from/deps/bin" "$from/deps/jars" "$to"
mv "$from/lib" "$from/pyspark" "$to/python"
touch "$to/RELEASE"
rm -r "${from:?}"
path=/opt/conda/bin:$path
finish --config.user 1000 --config.workingdir /home/jovyan --config.env HOME=/home/jovyan --config.env SPARK_HOME=/usr/local/spark
