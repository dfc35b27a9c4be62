import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;

/** The JDBC clients of bench/host-loss. They take the same arguments and print the same lines as host_loss_client.py. */
public class HostLossClient {
  public static void main(String[] args) {
    for (int index = 0; index < Integer.parseInt(args[1]); index++) {
      int client = index;
      new Thread(() -> write(args[0], client)).start();
    }
  }

  private static void write(String url, int client) {
    while (true) {
      try (Connection connection = DriverManager.getConnection(url, null, System.getenv("PGPASSWORD"));
          Statement statement = connection.createStatement()) {
        while (true) {
          statement.execute("insert into orders default values");
          report(client, "commit");
        }
      } catch (SQLException error) {
        report(client, "error");
      }
    }
  }

  private static void report(int client, String outcome) {
    System.out.println(client + " " + outcome + " " + System.nanoTime());
    java.util.concurrent.locks.LockSupport.parkNanos(20_000_000);
  }
}
