# Image: jupyter/base-notebook:lab-4.6.6
# Image: jupyter/pyspark-notebook:spark-4.3.0
debian $JAVA
account jovyan 1000 /home/jovyan
pip install --quiet --no-compile --target "$root/opt/conda/site" --python-version 3.11 --only-binary :all: jupyterlab==4.6.6
script /opt/conda/bin/jupyter <<'END'
export PYTHONPATH=/opt/conda/site${PYTHONPATH:+:$PYTHONPATH}
export JUPYTER_PATH=/opt/conda/site/share/jupyter JUPYTERLAB_DIR=/opt/conda/site/share/jupyter/lab
command=$1
shift
exec python3 "/opt/conda/site/bin/jupyter-$command" "$@"
END
pip download --quiet --no-deps --dest "$dir/pypi" pyspark==4.3.0
tar --extract --file "$dir/pypi/pyspark-4.3.0.tar.gz" --directory "$root" --no-same-owner
from=$root/pyspark-4.3.0 to=$root/usr/local/spark
mkdir -p "$to/python"
mv "$from/deps/bin" "$from/deps/jars" "$to"
mv "$from/lib" "$from/pyspark" "$to/python"
touch "$to/RELEASE"
rm -r "${from:?}"
path=/opt/conda/bin:$path
finish --config.user jovyan --config.workingdir /home/jovyan
