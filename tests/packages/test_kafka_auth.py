"""With `auth`, Kafka keeps its records and serves only clients with a password."""

from cluster import Cluster, until

with Cluster() as cluster:

    def lists_topics(properties: str) -> bool:
        tool = 'cat > /tmp/own.properties; KAFKA_HEAP_OPTS=-Xmx64m /opt/kafka/bin/kafka-topics.sh --list --command-config /tmp/own.properties --bootstrap-server "$HOST:$PORT_CLIENT"'
        text = properties + "request.timeout.ms=10000\ndefault.api.timeout.ms=10000\n"
        return "events" in cluster.call("exec", "-i", cluster.pod("kafka", "broker-0")["task"], "--", "sh", "-c", tool, text=text).stdout.split()

    cluster.install("kafka", "broker.count=2")
    cluster.run("kafka", "topic", "produce", "events", text="before\n")
    assert lists_topics("") and cluster.call("kafka", "user", "create", "shop").returncode == 6
    refused = cluster.call("package", "upgrade", "kafka", "--set=auth=true")
    assert refused.returncode == 2 and "uninstall" in refused.stderr, refused
    cluster.run("package", "uninstall", "kafka")
    cluster.install("kafka", "auth=true", "controller.count=3")

    cluster.run("kafka", "topic", "produce", "events", text="after\n")
    assert cluster.run("kafka", "topic", "consume", "events", "--count=2") == "before\nafter\n"
    properties = cluster.run("kafka", "user", "create", "shop")
    until("the user", lambda: lists_topics(properties))
    assert not lists_topics("") and not lists_topics(properties.replace('password="', 'password="x'))
    cluster.run("kafka", "user", "delete", "shop")
    until("its deletion", lambda: not lists_topics(properties))
    cluster.run("kafka", "broker", "remove", "1")
    cluster.uninstall("kafka")
