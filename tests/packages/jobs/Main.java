package org.example;
public class Main {
    public static void main(String[] args) {
        var spark = new org.apache.spark.api.java.JavaSparkContext(new org.apache.spark.SparkConf());
        var numbers = java.util.stream.IntStream.rangeClosed(1, 100).boxed().toList();
        System.out.println("sum " + spark.parallelize(numbers, 2).reduce((a, b) -> a + b));
        spark.stop();
    }
}
