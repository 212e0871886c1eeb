# Image: library/flink:2.3.0-java17
debian $JAVA
account flink 9999 /opt/flink /opt/flink
# The launchers and the configuration are in one package, and the jars in the other.
pip download --quiet --no-deps --only-binary :all: --dest "$dir/pypi" apache-flink==2.3.0 apache-flink-libraries==2.3.0
for wheel in "$dir"/pypi/apache_flink*-2.3.0-*.whl; do
    python3 -m zipfile --extract "$wheel" "$root/from"
done
mv "$root/from/pyflink/bin" "$root/from/pyflink/conf" "$root/from/pyflink/lib" "$root/opt/flink"
mkdir "$root/opt/flink/log" "$root/opt/flink/plugins" "$root/opt/flink/examples"
# The official image listens on every address unless it is told otherwise.
sed -i -E 's/^( *(bind-host|bind-address): )localhost/\10.0.0.0/' "$root/opt/flink/conf/config.yaml"
# The test's job.
cat > "$root/from/Sum.java" <<'END'
public class Sum {
    public static void main(String[] args) throws Exception {
        var flink = org.apache.flink.streaming.api.environment.StreamExecutionEnvironment.getExecutionEnvironment();
        var sums = flink.fromSequence(1, Long.parseLong(args[0])).setParallelism(2).keyBy(n -> 0).reduce(Long::sum).executeAndCollect();
        long last = 0;
        while (sums.hasNext()) last = sums.next();
        System.out.println("sum " + last);
    }
}
END
maven /from org.eclipse.jdt:ecj:3.40.0
java -jar "$root/from/ecj-3.40.0.jar" -17 -nowarn -proc:none -cp "$(printf '%s:' "$root"/opt/flink/lib/*.jar)" "$root/from/Sum.java"
python3 -m zipfile --create "$root/opt/flink/examples/sum.jar" "$root/from/Sum.class"
chmod 755 "$root"/opt/flink/bin/*
chown -R 9999:9999 "$root/opt/flink"
rm -r "${root:?}/from"
path=/opt/flink/bin:$path
finish --config.user flink --config.workingdir /opt/flink --config.env FLINK_HOME=/opt/flink
