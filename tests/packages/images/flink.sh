# Image: library/flink:2.3.0-java17
debian libstdc++6
temurin jre 17
account flink 9999 /opt/flink /opt/flink
# The launchers and the configuration are in one package, and the jars in the other.
pip download --quiet --no-deps --python-version 3.12 --only-binary :all: --dest "$dir/pypi" apache-flink==2.3.0 apache-flink-libraries==2.3.0
for wheel in "$dir"/pypi/apache_flink*-2.3.0-*.whl; do
    python3 -m zipfile --extract "$wheel" "$root/from"
done
mv "$root/from/pyflink/bin" "$root/from/pyflink/conf" "$root/from/pyflink/lib" "$root/opt/flink"
mkdir "$root/opt/flink/log" "$root/opt/flink/plugins"
# The official image listens on every address unless it is told otherwise.
sed -i -E 's/^( *(bind-host|bind-address): )localhost/\10.0.0.0/' "$root/opt/flink/conf/config.yaml"
artifact /opt/flink/opt org.apache.flink:flink-s3-fs-hadoop:2.3.0
chmod 755 "$root"/opt/flink/bin/*
chown -R 9999:9999 "$root/opt/flink"
rm -r "${root:?}/from"
path=/opt/flink/bin:$path
finish --config.user flink --config.workingdir /opt/flink --config.env FLINK_HOME=/opt/flink --config.env JAVA_HOME=/opt/java/openjdk
