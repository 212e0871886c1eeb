#!/bin/sh
# spark.sh COMMAND…: runs it with PySpark on the module path, and the cluster as the default master.
export SPARK_HOME=/usr/local/spark SPARK_LOCAL_IP="$HOST"
export PYTHONPATH="$SPARK_HOME/python:$(echo $SPARK_HOME/python/lib/py4j-*.zip)"
# Each notebook has a driver of its own, so their ports are ephemeral.
export PYSPARK_SUBMIT_ARGS='--master=spark://{{use.spark}} --driver-memory=512m --executor-memory={{spark.executor_mem}}m
    --total-executor-cores={{spark.cores}} --conf=spark.driver.host={{pod.host}} --conf=spark.ui.port=0 pyspark-shell'
exec "$@"
