import java.io.File;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import org.apache.spark.SparkConf;
import org.apache.spark.TaskContext;
import org.apache.spark.api.java.JavaSparkContext;
import scala.Tuple2;

/** Sums the numbers below 120,000 by their remainder modulo 10. Each stage waits halfway for a file in the given directory. */
public final class ShuffleJob {
  public static void main(String[] args) throws Exception {
    String gates = args[0];
    try (JavaSparkContext spark = new JavaSparkContext(new SparkConf())) {
      List<Long> numbers = new ArrayList<>();
      for (long number = 0; number < 120_000; number++) {
        numbers.add(number);
      }
      Object sums = new TreeMap<>(spark.parallelize(numbers, 12)
          .mapPartitions(part -> pass(gates, "map", part))
          .mapToPair(number -> new Tuple2<>(number % 10, number))
          .reduceByKey(Long::sum, 12)
          .mapPartitionsToPair(part -> pass(gates, "reduce", part))
          .collectAsMap());
      // The driver fetches a result above 1 MiB from the executor, by the host name of its offer.
      System.out.println("large: " + spark.parallelize(numbers, 1).map(number -> new byte[32]).collect().size());
      System.out.println("result: " + sums);
      await(gates, "exit");
    }
  }

  private static <T> T pass(String gates, String gate, T value) throws InterruptedException {
    if (TaskContext.getPartitionId() >= 6) {
      await(gates, gate);
    }
    return value;
  }

  private static void await(String gates, String gate) throws InterruptedException {
    while (!new File(gates, gate).exists()) {
      Thread.sleep(100);
    }
  }
}
