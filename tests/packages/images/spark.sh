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
# The test's job.
cat > "$from/Main.java" <<'END'
package org.example;
public class Main {
    public static void main(String[] args) {
        var spark = new org.apache.spark.api.java.JavaSparkContext(new org.apache.spark.SparkConf());
        var numbers = java.util.stream.IntStream.rangeClosed(1, 100).boxed().toList();
        System.out.println("sum " + spark.parallelize(numbers, 2).reduce((a, b) -> a + b));
        spark.stop();
    }
}
END
maven /pyspark-4.3.0 org.eclipse.jdt:ecj:3.40.0
java -jar "$from/ecj-3.40.0.jar" -17 -nowarn -proc:none -cp "$(printf '%s:' "$to"/jars/*.jar)" -d "$from/classes" "$from/Main.java"
python3 -m zipfile --create "$to/examples/main.jar" "$from/classes/org"
# Makes that jar the library org.example:main, and Maven Central unnecessary.
cat > "$to/examples/ivy.xml" <<'END'
<ivysettings>
  <settings defaultResolver="examples"/>
  <resolvers><filesystem name="examples"><artifact pattern="/opt/spark/examples/[artifact].[ext]"/></filesystem></resolvers>
</ivysettings>
END
rm -r "${from:?}"
finish --config.user spark --config.workingdir /opt/spark/work-dir --config.env SPARK_HOME=/opt/spark
