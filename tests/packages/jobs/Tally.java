import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Tally MIB LABEL: counts the numbers from 0 by their remainder, with so much state. Each number tells what the count must be,
 * and the time of a key's first number tells whether the job has started over.
 */
public class Tally extends RichMapFunction<Long, Long> {
    static final int KEYS = 1000;
    int bytes;
    String label;
    transient ValueState<byte[]> ballast;
    transient ValueState<long[]> tally;

    @Override
    public void open(OpenContext context) {
        ballast = getRuntimeContext().getState(new ValueStateDescriptor<>("ballast", byte[].class));
        tally = getRuntimeContext().getState(new ValueStateDescriptor<>("tally", long[].class));
    }

    @Override
    public Long map(Long number) throws Exception {
        if (tally.value() == null) {
            var random = new byte[bytes];
            new java.util.Random(number).nextBytes(random);
            ballast.update(random);
            tally.update(new long[] {System.currentTimeMillis(), 0});
        }
        long since = tally.value()[0], count = tally.value()[1];
        tally.update(new long[] {since, count + 1});
        if (count != number / KEYS || ballast.value().length != bytes) {
            System.out.println("miscounted " + number);
        } else if (number % KEYS == 0) {
            System.out.println("tally|" + label + "|" + since + "|" + count);
        }
        return count;
    }

    public static void main(String[] args) throws Exception {
        var job = new Tally();
        job.bytes = (Integer.parseInt(args[0]) << 20) / KEYS + 1;
        job.label = args[1];
        var flink = StreamExecutionEnvironment.getExecutionEnvironment();
        var numbers = flink.fromSequence(0, 1L << 40).setParallelism(1).map(number -> {
            Thread.sleep(2);
            return number;
        });
        numbers.setParallelism(1).keyBy(number -> number % KEYS).map(job).uid("tally");
        flink.execute("tally");
    }
}
