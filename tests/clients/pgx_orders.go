// Stores orders with pgx and a deadline, and repeats those that fail. The argument is the connection string.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v4"
)

// Stores orders in one session until one fails.
func store(id *int) error {
	connection, err := pgx.Connect(context.Background(), os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close(context.Background())
	for ; ; *id++ {
		limit, cancel := context.WithTimeout(context.Background(), time.Second)
		_, err := connection.Exec(limit, "insert into orders values ($1) on conflict do nothing", *id)
		cancel()
		if err != nil {
			return err
		}
		fmt.Println("stored", *id)
		time.Sleep(100 * time.Millisecond)
	}
}

func main() {
	for id := 1; ; time.Sleep(100 * time.Millisecond) {
		err := store(&id)
		fmt.Printf("failed %d: %q\n", id, err)
	}
}
