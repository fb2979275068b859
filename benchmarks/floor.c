/* floor PORT ANSWER [FILE]: a server that does nothing, for benchmarks/floor.py.
 *
 * Gives ANSWER to each request of RESP, whatever it asks. With FILE, what came is written there and
 * synced first, once for all clients that sent something: the least that a durable server must do.
 */
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

enum { CLIENTS = 1024, RECEIVED = 1 << 16, DEPTH = 64 };

int main(int count, char **words) {
    static char received[RECEIVED];
    static int clients[CLIENTS], requests[CLIENTS];
    const int one = 1, size = strlen(words[2]);
    char *const answers = malloc(DEPTH * size);
    const int file = count > 3 ? open(words[3], O_CREAT | O_TRUNC | O_WRONLY, 0600) : -1;
    const int door = socket(AF_INET, SOCK_STREAM, 0), polled = epoll_create1(0);
    struct sockaddr_in here = {.sin_family = AF_INET, .sin_port = htons(atoi(words[1]))};
    struct epoll_event wanted = {.events = EPOLLIN, .data.fd = door}, events[CLIENTS];
    here.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    for (int i = 0; i < DEPTH; i++)
        memcpy(answers + i * size, words[2], size);
    if (bind(door, (struct sockaddr *)&here, sizeof here) || listen(door, CLIENTS))
        return 1;
    epoll_ctl(polled, EPOLL_CTL_ADD, door, &wanted);
    for (;;) {
        int waiting = 0;
        for (int i = epoll_wait(polled, events, CLIENTS, -1) - 1; i >= 0; i--) {
            int client = events[i].data.fd;
            if (client == door) {
                wanted.data.fd = client = accept(door, NULL, NULL);
                setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
                epoll_ctl(polled, EPOLL_CTL_ADD, client, &wanted);
                continue;
            }
            ssize_t bytes = read(client, received, RECEIVED);
            if (bytes <= 0) {
                close(client);
                continue;
            }
            int found = 0; /* each request begins with the only '*' in it */
            for (char *at = received; (at = memchr(at, '*', received + bytes - at)); at++)
                found++;
            if (file >= 0 && write(file, received, bytes) != bytes)
                return 1;
            clients[waiting] = client;
            requests[waiting++] = found;
        }
        if (file >= 0 && waiting && fdatasync(file))
            return 1;
        while (waiting--)
            if (write(clients[waiting], answers, requests[waiting] * size) < 0)
                close(clients[waiting]);
    }
}
