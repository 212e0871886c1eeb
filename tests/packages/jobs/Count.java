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
