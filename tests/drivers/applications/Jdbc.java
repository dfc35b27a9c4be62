// Checks the PostgreSQL JDBC driver behind a HikariCP pool. The connection is taken from libpq's environment variables.

import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import javax.sql.DataSource;

public class Jdbc {
    static final int THREADS = 4;
    // More than the five executions after which the driver switches to a named statement.
    static final int ROUNDS = 20;

    public static void main(String[] arguments) throws Exception {
        HikariConfig config = new HikariConfig();
        config.setJdbcUrl(String.format("jdbc:postgresql://%s:%s/%s",
                System.getenv("PGHOST"), System.getenv("PGPORT"), System.getenv("PGDATABASE")));
        config.setUsername(System.getenv("PGUSER"));
        config.setPassword(System.getenv("PGPASSWORD"));
        config.setMaximumPoolSize(THREADS);
        config.setConnectionInitSql("SET statement_timeout = '77s'");
        try (HikariDataSource pool = new HikariDataSource(config)) {
            try (Connection connection = pool.getConnection()) {
                execute(connection, "CREATE TABLE item (id serial PRIMARY KEY, n int UNIQUE)");
            }
            concurrentTransactions(pool);
            statementsAndSettingsFollowTheClient(pool);
            batchAndSavepoint(pool);
            isolationAndCursor(pool);
        }
    }

    static void concurrentTransactions(DataSource pool) throws Exception {
        List<Callable<Void>> tasks = new ArrayList<>();
        for (int i = 0; i < THREADS * ROUNDS; i++) {
            int n = i;
            tasks.add(() -> insertAndReadBack(pool, n));
        }
        ExecutorService threads = Executors.newFixedThreadPool(THREADS);
        try {
            for (Future<Void> result : threads.invokeAll(tasks)) {
                result.get();
            }
        } finally {
            threads.shutdown();
        }
    }

    static Void insertAndReadBack(DataSource pool, int n) throws SQLException {
        try (Connection connection = pool.getConnection();
                PreparedStatement insert = connection.prepareStatement(
                        "INSERT INTO item (n) VALUES (?)", Statement.RETURN_GENERATED_KEYS)) {
            connection.setAutoCommit(n % 2 == 0);
            insert.setInt(1, n);
            insert.executeUpdate();
            String id = first(insert.getGeneratedKeys());
            if (!connection.getAutoCommit()) {
                connection.commit();
            }
            expect(value(connection, "SELECT n FROM item WHERE id = " + id), n);
            return null;
        }
    }

    // In every other round a second client holds the server connection that was used last.
    static void statementsAndSettingsFollowTheClient(DataSource pool) throws SQLException {
        try (Connection connection = pool.getConnection();
                Connection other = pool.getConnection();
                PreparedStatement select = connection.prepareStatement("SELECT ? + 1")) {
            execute(connection, "SET work_mem = '7MB'");
            String unchanged = value(other, "SHOW work_mem");
            other.setAutoCommit(false);
            for (int i = 0; i < ROUNDS; i++) {
                if (i % 2 == 0) {
                    expect(value(other, "SHOW work_mem"), unchanged);
                } else {
                    other.commit();
                }
                select.setInt(1, i);
                expect(first(select.executeQuery()), i + 1);
                expect(value(connection, "SHOW work_mem"), "7MB");
                expect(value(connection, "SHOW statement_timeout"), "77s");
            }
        }
    }

    static void batchAndSavepoint(DataSource pool) throws SQLException {
        try (Connection connection = pool.getConnection();
                PreparedStatement insert = connection.prepareStatement("INSERT INTO item (n) VALUES (?)")) {
            connection.setAutoCommit(false);
            for (int n = 1000; n < 1500; n++) {
                insert.setInt(1, n);
                insert.addBatch();
            }
            insert.executeBatch();
            Savepoint savepoint = connection.setSavepoint();
            try {
                insert.executeUpdate();
                throw new AssertionError("a duplicate was accepted");
            } catch (SQLException error) {
                expect(error.getSQLState(), "23505");
            }
            connection.rollback(savepoint);
            connection.commit();
            expect(value(connection, "SELECT count(*) FROM item WHERE n >= 1000"), 500);
        }
    }

    static void isolationAndCursor(DataSource pool) throws SQLException {
        try (Connection connection = pool.getConnection();
                Connection writer = pool.getConnection();
                Statement select = connection.createStatement()) {
            connection.setTransactionIsolation(Connection.TRANSACTION_REPEATABLE_READ);
            connection.setReadOnly(true);
            connection.setAutoCommit(false);
            select.setFetchSize(50);
            ResultSet rows = select.executeQuery("SELECT n FROM item");
            execute(writer, "DELETE FROM item");
            int count = 0;
            while (rows.next()) {
                count++;
            }
            expect(count, THREADS * ROUNDS + 500);
            expect(value(connection, "SELECT count(*) FROM item"), count);
            connection.commit();
            expect(value(connection, "SELECT count(*) FROM item"), 0);
            expect(value(writer, "SHOW transaction_isolation"), "read committed");
        }
    }

    static void execute(Connection connection, String text) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(text);
        }
    }

    static String value(Connection connection, String text) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return first(statement.executeQuery(text));
        }
    }

    static String first(ResultSet rows) throws SQLException {
        rows.next();
        return rows.getString(1);
    }

    static void expect(Object got, Object wanted) {
        if (!String.valueOf(got).equals(String.valueOf(wanted))) {
            throw new AssertionError("got " + got + ", expected " + wanted);
        }
    }
}
