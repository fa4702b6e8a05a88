import java.sql.DriverManager;
import java.sql.SQLException;

/** Inserts numbers with pgjdbc, and prints the acknowledged ones. The argument is the connection string. */
public class JdbcRows {
  public static void main(String[] arguments) throws InterruptedException {
    for (int id = 1; ; id++, Thread.sleep(100)) {
      try (var connection = DriverManager.getConnection(arguments[0]);
          var statement = connection.createStatement()) {
        connection.setNetworkTimeout(Runnable::run, 4000);
        statement.execute("create table if not exists numbers (id int, port int default inet_server_port())");
        for (; ; id++, Thread.sleep(100)) {
          var row = statement.executeQuery("insert into numbers values (" + id + ") returning port");
          row.next();
          System.out.println(id + " " + row.getInt(1));
        }
      } catch (SQLException error) {
        System.err.println(error);
      }
    }
  }
}
