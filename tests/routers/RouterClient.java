import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.concurrent.locks.LockSupport;

/** The JDBC writers of one router. They take the same arguments and print the same lines as those of client.py. */
public class RouterClient {
  public static void main(String[] args) {
    for (int index = 0; index < 2; index++) {
      new Thread(() -> write(args[0], args[2])).start();
    }
  }

  private static void write(String url, String row) {
    String sql = "update writes set at = clock_timestamp() where router = ?";
    while (true) {
      try (Connection connection = DriverManager.getConnection(url, null, System.getenv("PGPASSWORD"));
          PreparedStatement statement = connection.prepareStatement(sql)) {
        connection.setAutoCommit(false);
        statement.setString(1, row);
        while (true) {
          statement.execute();
          LockSupport.parkNanos(100_000_000);
          connection.commit();
          report("commit");
        }
      } catch (SQLException error) {
        report("25006".equals(error.getSQLState()) ? "standby" : "error");
      }
    }
  }

  private static void report(String outcome) {
    System.out.println(outcome + " " + System.currentTimeMillis() / 1000.0 + " 0");
    LockSupport.parkNanos(50_000_000);
  }
}
