import java.io.*;
import java.net.*;
import java.util.*;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.plugin.PluginUtils;
import org.apache.flink.runtime.executiongraph.failover.RestartBackoffTimeStrategyFactoryLoader;
import org.apache.flink.runtime.state.RetrievableStreamStateHandle;
import org.apache.flink.runtime.state.StateBackendLoader;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.shaded.zookeeper3.org.apache.zookeeper.KeeperException;
import org.apache.flink.shaded.zookeeper3.org.apache.zookeeper.ZKUtil;
import org.apache.flink.shaded.zookeeper3.org.apache.zookeeper.ZooKeeper;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * The package's commands and hooks. A job of `submit` has a record, jobs/ID, with its jar, its savepoint and its
 * arguments. It is suspended if it does not run and has a savepoint in upgrades/ID, so no crash can separate the two.
 */
public class Jobs {
    static final String ROOT = System.getenv("ROOT");
    static final List ENDED = Arrays.asList(new String[] {"FINISHED", "CANCELED", "FAILED"});
    static String[] managers;
    static FileSystem files;

    public static void main(String[] args) {
        managers = args[1].trim().split(" ");
        try {
            String verb = args[0];
            if (verb.equals("submit")) submit(args[2], args[3], args[4], Arrays.asList(args).subList(5, args.length));
            if (verb.equals("list")) list(args[2].equals("true"));
            if (verb.equals("cancel")) cancel(args[2]);
            if (verb.equals("stop")) stop(args[2], args[3]);
            if (verb.equals("rescale")) rescale(args[2], args[3], args[4]);
            if (verb.equals("repair")) repair();
            if (verb.equals("suspend") && args[2].equals(System.getenv("IMAGE"))) check(Arrays.asList(args).subList(3, args.length));
            if (verb.equals("suspend")) suspendAll(!args[2].equals(System.getenv("IMAGE")));
            if (verb.equals("resume")) requireNone(resumeAll());
            // A failed hook would keep the pod from running `cancel`.
            if (verb.equals("resume-or-warn") && !resumeAll().isEmpty()) warn(resumeAll());
        } catch (Exception error) {
            System.err.println(error.getMessage());
            System.exit(error instanceof NoSuchElementException ? 3 : 1);
        }
        System.exit(0);
    }

    static void requireNone(String failures) throws IOException {
        if (!failures.isEmpty()) throw new IOException(failures);
    }

    static void warn(String failures) {
        if (!failures.isEmpty()) System.out.println("warning: " + failures.replaceAll("\\s+", " "));
    }

    static void print(String json, String key, String value) throws Exception {
        System.out.println(json.equals("true") ? json(key, value) : value);
    }

    static void submit(String json, String jar, String savepoint, List arguments) throws Exception {
        String id = newId();
        List record = new ArrayList(Arrays.asList(new String[] {ROOT + "/jars/" + id + ".jar", savepoint}));
        record.addAll(arguments);
        copy(new FileInputStream(jar), create((String) record.get(0)));
        start(id, record, jar);
        print(json, "id", id);
    }

    /** The record's arguments are flags, `--`, and the job's own. */
    static void start(String id, List record, String jar) throws Exception {
        write(ROOT + "/jobs/" + id, String.join("\0", record) + "\0");
        try {
            runClient(id, record, jar);
            awaitTasks(id);
        } catch (IOException error) {
            if (!isActive(id)) forget(id);
            tidy();
            throw error;
        }
    }

    /** Flink 2.3 keeps the result of a job that has failed to initialize, in a form that crashes every later JobManager. */
    static void tidy() throws Exception {
        for (FileStatus file : children(ROOT + "/results")) {
            if (!file.getPath().getName().endsWith("_DIRTY.json")) continue;
            JsonNode entry = new ObjectMapper().readTree(files().open(file.getPath()));
            if (!at(entry, "/result/application-id").isTextual() && at(entry, "/result/failure-cause").isObject()) files().delete(file.getPath(), false);
        }
    }

    /**
     * After a restore or a power cut, ZooKeeper can name a file that the store lacks, and Flink then never starts.
     * Such a job is suspended at the newest checkpoint that the store has.
     */
    static void repair() throws Exception {
        tidy();
        System.setProperty("zookeeper.sasl.client", "false");
        String root = "/flink/" + options().getString("high-availability.cluster-id", "");
        ZooKeeper nodes = new ZooKeeper(options().getString("high-availability.zookeeper.quorum", ""), 10000, null);
        try {
            for (Object path : ZKUtil.listSubTreeBFS(nodes, root)) {
                String id = ((String) path).replaceFirst(".*/(?:jobs|execution-plans)/([0-9a-f]{32}).*", "$1");
                if (id.equals(path) || !isDangling(nodes, (String) path)) continue;
                String checkpoint = newestCheckpoint(id);
                System.err.println("the store lacks a file of the job " + id + "; its newest checkpoint is " + (checkpoint == null ? "gone" : checkpoint));
                if (checkpoint != null) write(ROOT + "/upgrades/" + id + "/_checkpoint", checkpoint);
                // The plan first: without the list of its checkpoints, Flink would start the job over.
                for (String parent : new String[] {"/execution-plans/", "/jobs/"}) {
                    if (nodes.exists(root + parent + id, false) != null) ZKUtil.deleteRecursive(nodes, root + parent + id);
                }
            }
        } catch (KeeperException absentOrInUse) {
            // If a repair is needed, the JobManager fails, and the next one tries again.
        } finally {
            nodes.close();
        }
    }

    static boolean isDangling(ZooKeeper nodes, String path) throws Exception {
        if (nodes.exists(path + "/locks", false) == null) return false;
        Object handle = new ObjectInputStream(new ByteArrayInputStream(nodes.getData(path, false, null))).readObject();
        try {
            ((RetrievableStreamStateHandle) handle).openInputStream().close();
            return false;
        } catch (FileNotFoundException missing) {
            // Another JobManager removes this child before it deletes the file.
            return nodes.exists(path + "/locks", false) != null;
        }
    }

    static String newestCheckpoint(String id) throws Exception {
        String prefix = ROOT + "/checkpoints/" + id + "/chk-";
        long newest = 0;
        for (FileStatus directory : children(ROOT + "/checkpoints/" + id)) {
            String name = directory.getPath().getName();
            if (name.matches("chk-[0-9]+") && files().exists(new Path(directory.getPath(), "_metadata"))) newest = Math.max(newest, Long.parseLong(name.substring(4)));
        }
        return newest == 0 ? null : prefix + newest;
    }

    static void runClient(String id, List record, String jar) throws Exception {
        List command = new ArrayList(Arrays.asList(new String[] {"/opt/flink/bin/flink", "run", "--detached"}));
        for (String option : System.getenv("OPTIONS").split("\n")) command.add("-D" + option);
        int end = record.indexOf("--");
        command.addAll(record.subList(2, end));
        if (!record.get(1).equals("")) command.add("-Dexecution.state-recovery.path=" + record.get(1));
        command.add("-D$internal.pipeline.job-id=" + id);
        command.add(jar);
        command.addAll(record.subList(end + 1, record.size()));
        ProcessBuilder builder = new ProcessBuilder(command).redirectErrorStream(true);
        builder.environment().put("JVM_ARGS", "-Xmx192m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC");
        Process client = builder.start();
        String output = new String(client.getInputStream().readAllBytes(), "UTF-8");
        if (client.waitFor() != 0) throw new IOException("the job did not start: " + cause(output));
        if (!output.contains(id)) throw new IOException("the program has started no job: " + output.trim());
    }

    /** The client returns before the state is restored. A job that only lacks slots may keep waiting for them. */
    static void awaitTasks(String id) throws Exception {
        for (int polls = 0; polls < 240; polls++) {
            Object job = jobs().get(id);
            if (job == null || text(job, "/state").equals("FINISHED")) return;
            int total = at(job, "/tasks/total").asInt(), started = at(job, "/tasks/running").asInt() + at(job, "/tasks/finished").asInt();
            if (total > 0 && (started == total || (started > 0 && text(job, "/jobType").equals("BATCH")))) return;
            String failure = text(job, "/state").equals("INITIALIZING") ? "" : text(rest("/jobs/" + id + "/exceptions", null), "/exceptionHistory/entries/0/stacktrace");
            if (!failure.isEmpty()) {
                cancel(id);
                throw new IOException("the job has failed at its start: " + cause(failure));
            }
            Thread.sleep(500L);
        }
        System.err.println("warning: not all tasks of " + id + " run yet; it may need more slots");
    }

    static void list(boolean json) throws Exception {
        Map rows = new LinkedHashMap();
        if (!json) rows.put("", row("ID", "STATE", "NAME"));
        for (Object job : jobs().values()) rows.put(text(job, "/jid"), row(text(job, "/jid"), text(job, "/state"), text(job, "/name")));
        for (Object id : recorded()) {
            if (!isActive((String) id) && savepoint((String) id) != null) rows.put(id, row((String) id, "SUSPENDED", ""));
        }
        if (json) {
            System.out.println(json("jobs", rows.values()));
            return;
        }
        for (Object row : rows.values()) System.out.println(String.format("%-32s  %-12s  %s", ((Map) row).values().toArray()).replaceAll("\\p{Cntrl}", " "));
    }

    static Map row(String id, String state, String name) {
        Map row = new LinkedHashMap();
        row.put("id", id);
        row.put("state", state);
        row.put("name", name);
        return row;
    }

    static void cancel(String id) throws Exception {
        if (!recorded().contains(id)) require(id);
        if (isActive(id)) rest("/jobs/" + id + "/yarn-cancel", null);
        while (isActive(id)) Thread.sleep(500L);
        forget(id);
    }

    static void stop(String id, String json) throws Exception {
        require(id);
        String savepoint = stopTo(id, null, newId());
        forget(id);
        print(json, "savepoint", savepoint);
    }

    static void rescale(String id, String parallelism, String json) throws Exception {
        require(id);
        if (!recorded().contains(id)) throw new IOException("only a job of `submit` can be rescaled");
        int most = 0;
        for (Object vertex : at(rest("/jobs/" + id, null), "/vertices")) most = Math.max(most, at(vertex, "/parallelism").asInt());
        JsonNode cluster = rest("/overview", null);
        int room = most + at(cluster, "/slots-available").asInt();
        if (!parallelism.matches("[1-9][0-9]{0,4}") || Integer.parseInt(parallelism) > room) {
            throw new IOException("the parallelism must be from 1 to " + room + "; taskmanager.count and taskmanager.slots add room");
        }
        stopTo(id, ROOT + "/upgrades/" + id, newId());
        try {
            print(json, "id", resume(id, "-Dparallelism.default=" + parallelism));
        } catch (IOException error) {
            throw new IOException(error.getMessage() + "\nit continues with its previous parallelism as " + resume(id, null));
        }
    }

    /** Flink reads these settings only when a job starts, which would be after the running ones have stopped. */
    static void check(List settings) throws Exception {
        Configuration options = new Configuration();
        for (Object setting : settings) options.setString(((String) setting).split("=", 2)[0], ((String) setting).split("=", 2)[1]);
        new StreamExecutionEnvironment(options);
        RestartBackoffTimeStrategyFactoryLoader.createRestartBackoffTimeStrategyFactory(options, options, true);
        // A class can be in a job's jar.
        if (!options.getString("state.backend.type", "").contains(".")) StateBackendLoader.loadStateBackendFromConfig(options, Configuration.class.getClassLoader(), null);
    }

    /** With the same image, a job that cannot be stopped continues from its last checkpoint instead. */
    static void suspendAll(boolean isRequired) throws Exception {
        try {
            List active = new ArrayList();
            for (Object id : jobs().keySet()) if (isActive((String) id)) active.add(id);
            List recorded = active.isEmpty() ? active : recorded();
            for (Object id : active) {
                if (isRequired && !recorded.contains(id)) throw new IOException("only jobs of `submit` can move to another image; stop " + id + " first");
            }
            for (Object id : active) if (recorded.contains(id)) suspend((String) id);
        } catch (IOException error) {
            if (!isRequired) return;
            resumeAll();
            throw error;
        }
    }

    /** Returns the failures. Does nothing while the leading JobManager is absent or of another release: it has yet to restart. */
    static String resumeAll() throws Exception {
        String release = "";
        try {
            release = leaderRelease();
        } catch (IOException error) {
            if (System.getenv("PORT_REST") != null) throw error;
        }
        if (!release.equals(System.getenv("RELEASE"))) return "";
        List failures = new ArrayList();
        for (Object id : recorded()) {
            try {
                if (isActive((String) id)) outdateSavepoint((String) id);
                else if (savepoint((String) id) != null) resume((String) id, null);
                else if (jobs().containsKey(id)) forget((String) id);
            } catch (IOException error) {
                failures.add("the job " + id + " is suspended until `resume` or a rollback succeeds, because " + error.getMessage() + ". Its savepoint is " + savepoint((String) id));
            }
        }
        return String.join("; ", failures);
    }

    /** Every JobManager answers for the leader, but with its own configuration. So all that run must agree. */
    static String leaderRelease() throws Exception {
        Set releases = new HashSet();
        for (String manager : managers) {
            try {
                for (Object entry : request(manager, "/jobmanager/config", null)) {
                    if (text(entry, "/key").equals("proffer.release")) releases.add(text(entry, "/value"));
                }
            } catch (IOException absent) {
                continue;
            }
        }
        if (releases.isEmpty()) throw new IOException("no JobManager responds");
        return releases.size() == 1 ? (String) releases.iterator().next() : "";
    }

    /** The new id derives from the old one, so that a repetition starts no second job. */
    static String resume(String old, String flag) throws Exception {
        List record = read(old);
        String id = old, earlier = (String) record.get(1);
        do {
            id = derive(id);
        } while (jobs().containsKey(id) && !isActive(id));
        if (!isActive(id)) {
            record.set(1, savepoint(old));
            if (flag != null) record.add(record.indexOf("--"), flag);
            File jar = File.createTempFile("job", ".jar");
            jar.deleteOnExit();
            copy(files().open(new Path((String) record.get(0))), new FileOutputStream(jar));
            start(id, record, jar.getPath());
        }
        files().delete(new Path(ROOT + "/jobs/" + old), false);
        if (earlier.startsWith(ROOT + "/upgrades/")) files().delete(new Path(earlier).getParent(), true);
        System.err.println(old + " continues as " + id);
        return id;
    }

    static String newId() {
        return UUID.randomUUID().toString().replace("-", "");
    }

    static String derive(String text) throws Exception {
        return UUID.nameUUIDFromBytes(text.getBytes("UTF-8")).toString().replace("-", "");
    }

    /** All pods run their hooks at once, and two stops would abort each other. Flink merges requests with the same id. */
    static void suspend(String id) throws Exception {
        for (int attempt = 1; isActive(id); attempt++) {
            try {
                stopTo(id, ROOT + "/upgrades/" + id, derive(id + attempt));
            } catch (IOException error) {
                if (attempt == 3) throw error;
                Thread.sleep(5000L);
            }
        }
    }

    /** A job that has restarted since an upgrade's savepoint must not return to it once it has ended. */
    static void outdateSavepoint(String id) throws Exception {
        files().delete(new Path(ROOT + "/upgrades/" + id + "/_checkpoint"), false);
        String savepoint = savepoint(id);
        if (savepoint == null) return;
        long taken = files().getFileStatus(new Path(savepoint, "_metadata")).getModificationTime();
        if (at(jobs().get(id), "/last-modification").asLong() > taken && isActive(id)) create(savepoint + "/_outdated").close();
    }

    static String stopTo(String id, String directory, String request) throws Exception {
        Map body = new HashMap();
        body.put("targetDirectory", directory);
        body.put("triggerId", request);
        rest("/jobs/" + id + "/stop", new ObjectMapper().writeValueAsString(body));
        while (true) {
            JsonNode result = at(rest("/jobs/" + id + "/savepoints/" + request, null), "/operation");
            if (result.has("failure-cause")) throw new IOException(id + " took no savepoint: " + cause(text(result, "/failure-cause/stack-trace")));
            if (result.has("location")) {
                while (isActive(id)) Thread.sleep(200L);
                return text(result, "/location");
            }
            Thread.sleep(500L);
        }
    }

    /** The newest complete one that an upgrade has taken, the checkpoint that a repair has chosen, or null. */
    static String savepoint(String id) throws Exception {
        FileStatus newest = null;
        for (FileStatus directory : children(ROOT + "/upgrades/" + id)) {
            Path metadata = new Path(directory.getPath(), "_metadata");
            if (!files().exists(metadata) || files().exists(new Path(directory.getPath(), "_outdated"))) continue;
            FileStatus found = files().getFileStatus(metadata);
            if (newest == null || found.getModificationTime() > newest.getModificationTime()) newest = found;
        }
        if (newest != null) return ROOT + "/upgrades/" + id + "/" + newest.getPath().getParent().getName();
        String repaired = ROOT + "/upgrades/" + id + "/_checkpoint";
        return files().exists(new Path(repaired)) ? content(repaired) : null;
    }

    /** A resumption that has failed leaves a record that shares its jar. */
    static void forget(String id) throws Exception {
        if (!recorded().contains(id)) return;
        Object jar = read(id).get(0);
        files().delete(new Path(ROOT + "/jobs/" + id), false);
        for (Object other : recorded()) if (read((String) other).get(0).equals(jar)) return;
        files().delete(new Path((String) jar), false);
    }

    static List read(String id) throws Exception {
        List words = new ArrayList(Arrays.asList(content(ROOT + "/jobs/" + id).split("\0", -1)));
        words.remove(words.size() - 1);
        return words;
    }

    static List recorded() throws Exception {
        List ids = new ArrayList();
        for (FileStatus file : children(ROOT + "/jobs")) ids.add(file.getPath().getName());
        return ids;
    }

    static FileStatus[] children(String directory) throws Exception {
        return files().exists(new Path(directory)) ? files().listStatus(new Path(directory)) : new FileStatus[0];
    }

    static String content(String path) throws Exception {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        copy(files().open(new Path(path)), bytes);
        return bytes.toString("UTF-8");
    }

    static void write(String path, String text) throws Exception {
        copy(new ByteArrayInputStream(text.getBytes("UTF-8")), create(path));
    }

    static OutputStream create(String path) throws Exception {
        return files().create(new Path(path), FileSystem.WriteMode.OVERWRITE);
    }

    static void copy(InputStream from, OutputStream to) throws IOException {
        from.transferTo(to);
        from.close();
        to.close();
    }

    static FileSystem files() throws Exception {
        if (files == null) {
            FileSystem.initialize(options(), PluginUtils.createPluginManagerFromRootFolder(options()));
            files = new Path(ROOT).getFileSystem();
        }
        return files;
    }

    static Configuration options() {
        Configuration options = new Configuration();
        for (String option : System.getenv("OPTIONS").split("\n")) options.setString(option.split("=", 2)[0], option.split("=", 2)[1]);
        return options;
    }

    static Map jobs() throws Exception {
        Map jobs = new LinkedHashMap();
        for (Object job : at(rest("/jobs/overview", null), "/jobs")) jobs.put(text(job, "/jid"), job);
        return jobs;
    }

    static boolean isActive(String id) throws Exception {
        JsonNode job = (JsonNode) jobs().get(id);
        return job != null && !ENDED.contains(text(job, "/state"));
    }

    static void require(String id) throws Exception {
        if (!isActive(id)) throw new NoSuchElementException("no job with this id runs; `list` shows the jobs");
    }

    static JsonNode rest(String path, String body) throws Exception {
        IOException last = null;
        for (String manager : managers) {
            try {
                return request(manager, path, body);
            } catch (IOException error) {
                last = error;
            }
        }
        throw new IOException("no JobManager has served " + path + ": " + last.getMessage());
    }

    static JsonNode request(String manager, String path, String body) throws Exception {
        HttpURLConnection connection = (HttpURLConnection) new URL("http://" + manager + path).openConnection();
        connection.setConnectTimeout(3000);
        connection.setReadTimeout(30000);
        if (body != null) {
            connection.setDoOutput(true);
            connection.getOutputStream().write(body.getBytes("UTF-8"));
        }
        if (connection.getResponseCode() < 300) return new ObjectMapper().readTree(connection.getInputStream());
        throw new IOException(cause(text(new ObjectMapper().readTree(connection.getErrorStream()), "/errors/0")));
    }

    static JsonNode at(Object node, String pointer) {
        return (JsonNode) ((JsonNode) node).at(pointer);
    }

    static String text(Object node, String pointer) {
        return at(node, pointer).asText();
    }

    static String json(String key, Object value) throws Exception {
        return new ObjectMapper().writeValueAsString(Collections.singletonMap(key, value));
    }

    /** The innermost exception of a stack trace. */
    static String cause(String trace) {
        int start = trace.lastIndexOf("Caused by: ");
        return (start < 0 ? trace : trace.substring(start + 11)).split("\n\tat ")[0].replaceAll("-{20,}", "").trim();
    }
}
