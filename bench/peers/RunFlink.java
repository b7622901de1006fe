// Runs Flink SQL in this process. Each line of the input is `define STATEMENT`, or the name of a sink and a query.
// The sink `filesystem` writes to the directory in the first argument, and its jobs also store checkpoints there.
// The line `done` is printed when a statement has finished.
import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.Table;
import org.apache.flink.table.api.TableDescriptor;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableException;

public class RunFlink {
    public static void main(String[] arguments) throws Exception {
        Configuration configuration = new Configuration();
        // By default, some of Flink's servers listen on all interfaces.
        for (String key : new String[] {
            "rest.address", "rest.bind-address", "jobmanager.rpc.address", "jobmanager.bind-host", "taskmanager.host",
            "taskmanager.bind-host"
        }) {
            configuration.setString(key, "127.0.0.1");
        }
        configuration.setString("rest.bind-port", "0");
        configuration.setString("web.submit.enable", "false");
        configuration.setString("security.delegation.tokens.enabled", "false");
        configuration.setString("parallelism.default", "1");
        configuration.setString("pipeline.object-reuse", "true");
        configuration.setString("table.local-time-zone", "UTC");
        configuration.setString("table.exec.mini-batch.enabled", "true");
        configuration.setString("table.exec.mini-batch.allow-latency", "2s");
        configuration.setString("table.exec.mini-batch.size", "50000");
        TableEnvironment tables = TableEnvironment.create(
            EnvironmentSettings.newInstance().inStreamingMode().withConfiguration(configuration).build());

        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] parts = line.split(" ", 2);
            if (parts[0].equals("define")) {
                tables.executeSql(parts[1]);
            } else if (parts[0].equals("filesystem")) {
                runDurably(tables, parts[1], "file://" + arguments[0]);
            } else {
                tables.sqlQuery(parts[1]).executeInsert(TableDescriptor.forConnector(parts[0]).build()).await();
            }
            System.out.println("done");
        }
        System.exit(0);
    }

    static void runDurably(TableEnvironment tables, String sql, String directory) throws Exception {
        Configuration configuration = tables.getConfig().getConfiguration();
        configuration.setString("execution.checkpointing.interval", "5s");
        configuration.setString("execution.checkpointing.dir", directory + "/checkpoints");
        // With checkpoints, a failed job would otherwise restart forever.
        configuration.setString("restart-strategy.type", "none");
        Table query = tables.sqlQuery(sql);
        try {
            query.executeInsert(files(directory, "json")).await();
        } catch (TableException error) {
            if (!String.valueOf(error.getMessage()).contains("doesn't support consuming")) {
                throw error;
            }
            // The query updates its rows, which plain JSON cannot express.
            query.executeInsert(files(directory, "debezium-json")).await();
        }
        configuration.removeKey("execution.checkpointing.interval");
        configuration.removeKey("execution.checkpointing.dir");
    }

    static TableDescriptor files(String directory, String format) {
        return TableDescriptor.forConnector("filesystem").option("path", directory + "/output").format(format).build();
    }
}
