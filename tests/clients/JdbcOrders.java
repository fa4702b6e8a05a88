import java.sql.DriverManager;
import java.sql.SQLException;

/** Stores orders with pgjdbc and a query timeout, and repeats those that fail. The argument is the connection string. */
public class JdbcOrders {
  public static void main(String[] arguments) throws InterruptedException, SQLException {
    for (int id = 1; ; Thread.sleep(100)) {
      var connection = DriverManager.getConnection(arguments[0]);
      try (connection; var insert = connection.prepareStatement("insert into orders values (?) on conflict do nothing")) {
        insert.setQueryTimeout(1);
        for (; ; id++, Thread.sleep(100)) {
          insert.setInt(1, id);
          insert.executeUpdate();
          System.out.println("stored " + id);
        }
      } catch (SQLException error) {
        System.out.println("failed " + id + ": " + error.getSQLState());
      }
    }
  }
}
