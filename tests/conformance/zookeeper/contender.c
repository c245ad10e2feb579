/* A contender with ZooKeeper's C client, which has no lock of its own. README.md has its commands. */
#define THREADED

#include <inttypes.h>
#include <semaphore.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <zookeeper/zookeeper.h>

#define UNUSED __attribute__((unused))

enum { TEXT_MAX = 256, SEQUENCE_DIGITS = 10 };

static zhandle_t *client;
static const char *name;
static char lock_node[TEXT_MAX];

/* Watchers post these. */
static sem_t connected, predecessor_gone, data_changed, children_changed;

/* The data of /app at the last event, and its child if it had exactly one. */
static char app_data[TEXT_MAX], app_child[TEXT_MAX];

static void require(bool holds, const char *failure) {
    if (!holds) {
        fprintf(stderr, "%s\n", failure);
        exit(1);
    }
}

/* Tells whether a request must be repeated. Any error but a lost connection and the expected one ends the program. */
static bool is_lost(int code, int expected) {
    bool lost = code == ZCONNECTIONLOSS || code == ZOPERATIONTIMEOUT;
    require(lost || code == ZOK || code == expected, zerror(code));
    return lost;
}

#define RETRY(request, expected) while (is_lost(request, expected))

static void on_session(UNUSED zhandle_t *handle, UNUSED int type, int state, UNUSED const char *path, UNUSED void *none) {
    require(state != ZOO_EXPIRED_SESSION_STATE, "the session has ended");
    if (state == ZOO_CONNECTED_STATE) sem_post(&connected);
}

/* Ignores changes of the connection, so a lost watch makes the program hang. */
static void on_node(UNUSED zhandle_t *handle, int type, UNUSED int state, UNUSED const char *path, void *semaphore) {
    if (type != ZOO_SESSION_EVENT) sem_post(semaphore);
}

static const char *sequence(const char *node) { return node + strlen(node) - SEQUENCE_DIGITS; }

static int by_sequence(const void *a, const void *b) {
    return strcmp(sequence(*(char *const *)a), sequence(*(char *const *)b));
}

/* The list of children shows whether a create without an answer took effect. */
static void lock(void) {
    char prefix[TEXT_MAX], path[TEXT_MAX];
    snprintf(prefix, sizeof prefix, "%s-lock-", name);
    for (int place = -1; place != 0;) {
        struct String_vector queue;
        RETRY(zoo_get_children(client, "/lock", 0, &queue), ZOK) {}
        if (queue.count > 0) qsort(queue.data, (size_t)queue.count, sizeof *queue.data, by_sequence);
        place = -1;
        for (int i = 0; i < queue.count; i++) {
            if (strncmp(queue.data[i], prefix, strlen(prefix)) != 0) continue;
            require(place < 0, "a create took effect after a later read");
            place = i;
        }
        if (place < 0) {
            snprintf(path, sizeof path, "/lock/%s-lock-", name);
            is_lost(zoo_create(client, path, NULL, -1, &ZOO_OPEN_ACL_UNSAFE, ZOO_EPHEMERAL_SEQUENTIAL, NULL, 0), ZOK);
        } else if (place > 0) {
            snprintf(path, sizeof path, "/lock/%s", queue.data[place - 1]);
            char data[TEXT_MAX];
            int length = sizeof data;
            int code = zoo_wget(client, path, on_node, &predecessor_gone, data, &length, NULL);
            if (!is_lost(code, ZNONODE) && code == ZOK) sem_wait(&predecessor_gone);
        } else {
            snprintf(lock_node, sizeof lock_node, "/lock/%s", queue.data[0]);
        }
        deallocate_String_vector(&queue);
    }
}

static struct Stat stat_of(const char *path) {
    struct Stat stat;
    RETRY(zoo_exists(client, path, 0, &stat), ZOK) {}
    return stat;
}

static void watch_data(void) {
    int length = sizeof app_data - 1;
    RETRY(zoo_wget(client, "/app", on_node, &data_changed, app_data, &length, NULL), ZOK) {}
    app_data[length > 0 ? length : 0] = '\0';
}

static void watch_children(void) {
    struct String_vector children;
    RETRY(zoo_wget_children(client, "/app", on_node, &children_changed, &children), ZOK) {}
    snprintf(app_child, sizeof app_child, "%s", children.count == 1 ? children.data[0] : "");
    deallocate_String_vector(&children);
}

static void follow(const char *wanted) {
    while (strcmp(app_data, wanted) != 0) {
        sem_wait(&data_changed);
        watch_data();
    }
    while (strcmp(app_child, wanted) != 0) {
        sem_wait(&children_changed);
        watch_children();
    }
}

static void answer(const char *line, const char *member) {
    if (strcmp(line, "lock") == 0) {
        lock();
        puts("locked");
    } else if (strcmp(line, "count") == 0) {
        int version = stat_of("/counter").version;
        /* A repeated write finds the version that its first attempt made. */
        RETRY(zoo_set(client, "/counter", name, (int)strlen(name), version), ZBADVERSION) {}
        printf("%d\n", version);
    } else if (strcmp(line, "unlock") == 0) {
        RETRY(zoo_delete(client, lock_node, -1), ZNONODE) {}
        puts("unlocked");
    } else if (strncmp(line, "follow ", strlen("follow ")) == 0) {
        follow(line + strlen("follow "));
        puts("followed");
    } else {
        require(strcmp(line, "session") == 0, "unknown command");
        int64_t owner = stat_of(member).ephemeralOwner;
        require(owner == zoo_client_id(client)->client_id, "the session was replaced");
        printf("%" PRId64 "\n", owner);
    }
}

int main(int count, char **arguments) {
    require(count == 4, "usage: contender NAME CONNECT_STRING TIMEOUT_MS");
    name = arguments[1];
    setlinebuf(stdout);
    sem_init(&connected, 0, 0);
    sem_init(&predecessor_gone, 0, 0);
    sem_init(&data_changed, 0, 0);
    sem_init(&children_changed, 0, 0);
    client = zookeeper_init(arguments[2], on_session, atoi(arguments[3]), NULL, NULL, 0);
    require(client != NULL, "the client does not start");
    sem_wait(&connected);
    const char *login = getenv("CONTENDER_LOGIN");
    if (login != NULL) {
        require(zoo_add_auth(client, "digest", login, (int)strlen(login), NULL, NULL) == ZOK, "the login was not sent");
    }

    char member[TEXT_MAX], line[TEXT_MAX];
    snprintf(member, sizeof member, "/members/%s", name);
    int code = zoo_create(client, member, NULL, -1, &ZOO_OPEN_ACL_UNSAFE, ZOO_EPHEMERAL, NULL, 0);
    require(code == ZOK, zerror(code));
    watch_data();
    watch_children();
    puts("ready");
    while (fgets(line, sizeof line, stdin) != NULL) {
        line[strcspn(line, "\n")] = '\0';
        answer(line, member);
    }
    return zookeeper_close(client) == ZOK ? 0 : 1;
}
