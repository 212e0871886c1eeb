# Image: library/spark:4.3.0-java17
debian $JAVA
account spark 185 /nonexistent /opt/spark /opt/spark/work-dir
conda /opt/python python=3.10
mkdir -p "$root/usr/local/bin"
ln -s /opt/python/bin/python3 "$root/usr/local/bin"
pip download --quiet --no-deps --dest "$dir/pypi" pyspark==4.3.0
tar --extract --file "$dir/pypi/pyspark-4.3.0.tar.gz" --directory "$root" --no-same-owner
from=$root/pyspark-4.3.0 to=$root/opt/spark
mkdir "$to/python"
mv "$from/deps/bin" "$from/deps/sbin" "$from/deps/jars" "$from/deps/examples" "$to"
mv "$from/lib" "$from/pyspark" "$to/python"
touch "$to/RELEASE"
rm -r "${from:?}"
finish --config.user spark --config.workingdir /opt/spark/work-dir --config.env SPARK_HOME=/opt/spark
