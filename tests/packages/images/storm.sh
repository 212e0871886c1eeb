# Image: library/storm:2.8.0
debian $JAVA
home=/apache-storm version=2.8.0
account storm 1000 /home/storm /conf /data /logs $home
maven $home/lib-worker org.apache.storm:storm-client:$version
maven $home/lib org.apache.storm:storm-server:$version commons-cli:commons-cli:1.9.0
# Without its dependencies: the commands do not need those for Clojure, which Maven Central lacks.
mvn --batch-mode --quiet --file "$dir/pom.xml" -Dmaven.repo.local="$dir/maven" org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy \
    -Dartifact=org.apache.storm:storm-core:$version -DoutputDirectory="$root$home/lib"

# The test's topology.
mkdir "$root/from"
cat > "$root/from/Count.java" <<'END'
import java.util.*;
import org.apache.storm.*;
import org.apache.storm.kafka.bolt.KafkaBolt;
import org.apache.storm.kafka.spout.*;
import org.apache.storm.task.*;
import org.apache.storm.topology.*;
import org.apache.storm.tuple.*;

/** Count BROKERS: counts the values of the topic `records`, and writes "VALUE COUNT" to `counts` at each tick. */
public class Count extends org.apache.storm.topology.base.BaseTickTupleAwareRichBolt {
    final HashMap<String, List<Tuple>> pending = new HashMap<>();
    OutputCollector output;

    public void prepare(Map<String, Object> settings, TopologyContext context, OutputCollector output) {
        this.output = output;
        System.out.println("greeting: " + settings.get("greeting"));
    }

    protected void process(Tuple record) {
        pending.computeIfAbsent(record.getStringByField("value"), value -> new ArrayList<>()).add(record);
    }

    protected void onTickTuple(Tuple tick) {
        pending.forEach((value, records) -> {
            output.emit(records, new Values(value + " " + records.size()));
            records.forEach(output::ack);
        });
        pending.clear();
    }

    public void declareOutputFields(OutputFieldsDeclarer fields) {
        fields.declare(new Fields("message"));
    }

    public static void main(String[] args) throws Exception {
        var text = "org.apache.kafka.common.serialization.StringSerializer";
        var producer = new Properties();
        producer.putAll(Map.of("bootstrap.servers", args[0], "key.serializer", text, "value.serializer", text));
        var consumer = KafkaSpoutConfig.builder(args[0], "records").setProp("group.id", "count").setOffsetCommitPeriodMs(500);
        var topology = new TopologyBuilder();
        topology.setSpout("read", new KafkaSpout<>(consumer.build()), 2);
        topology.setBolt("count", new Count(), 2).fieldsGrouping("read", new Fields("value"))
            .addConfiguration(Config.TOPOLOGY_TICK_TUPLE_FREQ_SECS, 3);
        topology.setBolt("write", new KafkaBolt<>().withProducerProperties(producer).withTopicSelector("counts")).shuffleGrouping("count");
        StormSubmitter.submitTopology("count", new Config(), topology.createTopology());
    }
}
END
maven /from org.eclipse.jdt:ecj:3.40.0
maven /from/kafka org.apache.storm:storm-kafka-client:$version org.apache.kafka:kafka-clients:3.9.0
for jar in "$root"/from/kafka/*.jar; do
    python3 -m zipfile --extract "$jar" "$root/from/count"
done
java -jar "$root/from/ecj-3.40.0.jar" -17 -nowarn -proc:none -d "$root/from/count" \
    -cp "$(printf '%s:' "$root$home"/lib-worker/*.jar "$root"/from/kafka/*.jar)" "$root/from/Count.java"
mkdir "$root$home/examples"
(cd "$root/from/count" && python3 -m zipfile --create "$root$home/examples/count.jar" Count.class com org kafka)
rm -r "${root:?}/from"
finish --config.workingdir $home --config.env STORM_CONF_DIR=/conf
