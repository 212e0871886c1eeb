#!/bin/sh
# spark.sh COMMAND…: runs it with PySpark on the module path, and the cluster as the default master.
set -e
export SPARK_HOME=/usr/local/spark SPARK_LOCAL_IP="$HOST"
export PYTHONPATH="$SPARK_HOME/python:$(echo $SPARK_HOME/python/lib/py4j-*.zip)"
# Each notebook has a driver of its own, so their ports are ephemeral.
flags='--master=spark://{{use.spark}} --driver-memory=512m --executor-memory={{spark.executor_mem}}m
    --total-executor-cores={{spark.cores}} --conf=spark.driver.host={{pod.host}} --conf=spark.ui.port=0'

# Executors need the driver's minor version of Python, and the official images differ in it. So each session sends them
# this interpreter with its standard library. A worker's own comes first in PATH, because it may have more libraries.
if [ -x /opt/conda/bin/python3 ]; then
    python=$(basename "$(readlink -f /opt/conda/bin/python3)")
    (
        cd /opt/conda
        libraries=$(ldd "bin/$python" "lib/$python"/lib-dynload/*.so | sed -n 's|.*=> /opt/conda/.*/\([^ ]*\) .*|lib/\1|p' | sort -u)
        # Spark keeps the modes of files only if the archive is compressed.
        tar --create --dereference --use-compress-program='gzip -1' --file=/tmp/python.tgz \
            --exclude=site-packages --exclude='config-3*' "bin/$python" "lib/$python" $libraries
    )
    export PYSPARK_PYTHON="$python"
    # SQL functions run in a subdirectory of the executor's. Their Arrow format would need pandas and pyarrow there.
    flags="$flags --archives=/tmp/python.tgz#python
        --conf=spark.executorEnv.PATH=/opt/conda/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:python/bin:../python/bin
        --conf=spark.sql.execution.pythonUDF.arrow.enabled=false --conf=spark.sql.execution.pythonUDTF.arrow.enabled=false"
fi
export PYSPARK_SUBMIT_ARGS="$flags pyspark-shell"
exec "$@"
