public class Sum {
    public static void main(String[] args) throws Exception {
        var flink = org.apache.flink.streaming.api.environment.StreamExecutionEnvironment.getExecutionEnvironment();
        var sums = flink.fromSequence(1, Long.parseLong(args[0])).setParallelism(2).keyBy(n -> 0).reduce(Long::sum).executeAndCollect();
        long last = 0;
        while (sums.hasNext()) last = sums.next();
        System.out.println("sum " + last);
    }
}
