/* A guest without an operating system, for QEMU's q35 with a virtio disk and, optionally, a virtio network card.
 * totemd_lab/guest.py builds it, and defines FILLED_PAGES, DIRTY_PAGES_PER_S, TICKS_PER_S, ADDRESS and PORT.
 *
 * It counts a step every ten ticks, and prints "WORD BOOT STEP" in hex on the first serial port:
 *   found  the newest step that the disk has at a boot
 *   count  this step is flushed to the disk
 *   stale  the disk has failed, or does not have what this memory has written
 *   wrong  a page of memory does not have what was last written to it
 *   clean  the power button was pressed, and the guest powers off
 * The second serial port gets one byte at each tick. One TCP connection at a time has its data echoed.
 */
typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;
typedef unsigned long long u64;

enum { TICKS_PER_STEP = 10, PAGE_BYTES = 4096 };
enum { SERIAL_PORT = 0x3f8, PM_STATUS = 0x600, PM_ENABLE = 0x602, PM_CONTROL = 0x604 };
enum { POWER_BUTTON = 0x100, POWER_OFF = 0x2000 };

volatile u32 ticks;
static u32 boot;
static u32 step;

#define OUT(type, port, value) __asm__ volatile("out %0, %1" : : "a"((type)(value)), "d"((u16)(port)) : "memory")
#define IN(type, port) ({ type value; __asm__ volatile("in %1, %0" : "=a"(value) : "d"((u16)(port))); value; })
#define BARRIER() __asm__ volatile("" : : : "memory")
#define SWAP16 __builtin_bswap16
#define SWAP32 __builtin_bswap32

static void print_number(u32 number) {
    OUT(u8, SERIAL_PORT, ' ');
    for (int shift = 28; shift >= 0; shift -= 4)
        OUT(u8, SERIAL_PORT, "0123456789abcdef"[number >> shift & 15]);
}

/* Each line starts with its line end, because a power cut may leave the previous one unfinished. */
static void report(const char *word) {
    OUT(u8, SERIAL_PORT, '\n');
    while (*word)
        OUT(u8, SERIAL_PORT, *word++);
    print_number(boot);
    print_number(step);
}

/* Virtio's legacy interface, polled. The size of the queues depends on QEMU's release. */

enum { NETWORK_CARD = 0x10001af4, BLOCK_DEVICE = 0x10011af4, QUEUE_BYTES_MAX = 8 * PAGE_BYTES };
enum { QUEUE_PAGE = 8, QUEUE_SIZE = 12, QUEUE_SELECT = 14, QUEUE_NOTIFY = 16 };
enum { FEATURES = 4, STATUS = 18, CONFIGURATION = 20 };
enum { HAS_DRIVER = 3, DRIVER_READY = 7, HAS_NEXT = 1, DEVICE_WRITES = 2, NO_INTERRUPT = 1 };
enum { HAS_MAC = 1 << 5, CAN_FLUSH = 1 << 9, ANY_LAYOUT = 1 << 27 };

struct queue {
    _Alignas(PAGE_BYTES) u8 memory[QUEUE_BYTES_MAX];
    struct descriptor { u64 address; u32 bytes; u16 flags, next; } *descriptors;
    volatile struct { u16 flags, count, ring[]; } *offered;
    volatile struct { u16 flags, count; struct { u32 id, bytes; } ring[]; } *used;
    u16 port, number, size, taken;
};

static u32 read_pci(u32 slot, u32 offset) {
    OUT(u32, 0xcf8, 1u << 31 | slot << 11 | offset);
    return IN(u32, 0xcfc);
}

/* Start the first device of a kind. Return its port, or 0 if there is none. */
static u16 start_device(u32 kind, u32 features, struct queue *queues, int count) {
    enum { IDENTITY = 0, COMMAND = 4, FIRST_BAR = 16, BUS_MASTER = 4 };
    u32 slot = 0;
    while (read_pci(slot, IDENTITY) != kind)
        if (++slot == 32)
            return 0;
    u16 port = read_pci(slot, FIRST_BAR) & ~3;
    OUT(u16, 0xcfc, read_pci(slot, COMMAND) | BUS_MASTER);
    OUT(u8, port + STATUS, 0);
    OUT(u8, port + STATUS, HAS_DRIVER);
    OUT(u32, port + FEATURES, features);
    for (int number = 0; number < count; number++) {
        struct queue *queue = &queues[number];
        OUT(u16, port + QUEUE_SELECT, number);
        queue->port = port;
        queue->number = number;
        queue->size = IN(u16, port + QUEUE_SIZE);
        queue->descriptors = (void *)queue->memory;
        queue->offered = (void *)&queue->descriptors[queue->size];
        queue->used = (void *)(((u32)&queue->offered->ring[queue->size] / PAGE_BYTES + 1) * PAGE_BYTES);
        queue->offered->flags = NO_INTERRUPT;
        OUT(u32, port + QUEUE_PAGE, (u32)queue->memory / PAGE_BYTES);
    }
    OUT(u8, port + STATUS, DRIVER_READY);
    return port;
}

static void offer(struct queue *queue, u16 id, void *buffer, u32 bytes, u16 flags) {
    queue->descriptors[id] = (struct descriptor){(u32)buffer, bytes, flags, id + 1};
    BARRIER();
    queue->offered->ring[queue->offered->count % queue->size] = id;
    queue->offered->count++;
    OUT(u16, queue->port + QUEUE_NOTIFY, queue->number);
}

/* Return a buffer that the device has finished with, or -1. */
static int take(struct queue *queue) {
    if (!queue->size || queue->taken == queue->used->count)
        return -1;
    BARRIER();
    return queue->used->ring[queue->taken++ % queue->size].id;
}

/* The network. The guest only ever answers, so the switches find it after a move only if QEMU announces it. */

enum { RECEIVE, SEND, FRAMES = 32, ARP = 0x806, IP = 0x800, TCP = 6, HEADER_BYTES = 20, MTU = 1500 };
enum { FIN = 1, SYN = 2, RST = 4, ACK = 16 };

#pragma pack(push, 1)
struct mac { u8 bytes[6]; };
struct station { struct mac mac; u32 address; };
struct arp { u8 formats[6]; u16 operation; struct station sender, target; };
struct tcp { u16 source, target; u32 sequence, acknowledged; u8 offset, flags; u16 window, sum, urgent; };
struct ip { u16 version, bytes; u32 fragment; u8 hops, protocol; u16 sum; u32 source, target; struct tcp tcp; };
struct frame {
    u8 virtio[10];
    struct mac target, source;
    u16 type;
    union { struct arp arp; struct ip ip; u8 payload[MTU]; };
};
#pragma pack(pop)

static struct queue network[2];
static struct frame frames[FRAMES];
static struct station self;
static struct { u16 port; u32 expected; } connection;

static u16 checksum(const void *start, u32 bytes, u32 sum) {
    for (u32 index = 0; index < bytes; index++)
        sum += ((const u8 *)start)[index] << (index % 2 ? 0 : 8);
    while (sum >> 16)
        sum = (sum & 0xffff) + (sum >> 16);
    return SWAP16(~sum);
}

/* Each answer_ function turns a packet into its answer, and returns the length of that, or 0. */

static u32 answer_arp(struct arp *arp) {
    enum { REQUEST = 1, REPLY = 2 };
    if (arp->operation != SWAP16(REQUEST) || arp->target.address != self.address)
        return 0;
    arp->operation = SWAP16(REPLY);
    arp->target = arp->sender;
    arp->sender = self;
    return sizeof *arp;
}

/* Both directions have the same sequence numbers, and an echo is also the acknowledgement. So the client's
 * retransmissions repair all losses, provided that it awaits each echo. */
static u32 answer_tcp(struct tcp *tcp, u32 bytes) {
    u32 sequence = SWAP32(tcp->sequence);
    u32 end = sequence + bytes - (tcp->offset >> 4) * 4 + !!(tcp->flags & (SYN | FIN));
    if (tcp->target != SWAP16(PORT) || tcp->flags & RST || end == sequence)
        return 0;
    if (tcp->flags & SYN) {
        connection.port = tcp->source;
        connection.expected = sequence;
        bytes = HEADER_BYTES;
    }
    int is_next_or_repeated = sequence == connection.expected || end == connection.expected;
    if (tcp->source != connection.port || (int)(sequence - connection.expected) > 0) {
        tcp->flags = RST;
        bytes = HEADER_BYTES;
    } else if (is_next_or_repeated) {
        connection.expected = end;
    } else {
        return 0;
    }
    tcp->target = tcp->source;
    tcp->source = SWAP16(PORT);
    tcp->acknowledged = SWAP32(end);
    tcp->offset = HEADER_BYTES / 4 << 4;
    tcp->flags = (tcp->flags & (FIN | SYN | RST)) | ACK;
    return bytes;
}

static u32 answer_ip(struct ip *ip) {
    u32 bytes = SWAP16(ip->bytes);
    if (ip->protocol != TCP || ip->target != self.address || bytes < sizeof *ip || bytes > MTU)
        return 0;
    bytes = answer_tcp(&ip->tcp, bytes - HEADER_BYTES);
    if (!bytes)
        return 0;
    ip->target = ip->source;
    ip->source = self.address;
    ip->bytes = SWAP16(HEADER_BYTES + bytes);
    ip->sum = 0;
    ip->sum = checksum(ip, HEADER_BYTES, 0);
    ip->tcp.sum = 0;
    ip->tcp.sum = checksum(&ip->source, 2 * sizeof ip->source + bytes, TCP + bytes);
    return HEADER_BYTES + bytes;
}

static void receive_into(int id) {
    offer(&network[RECEIVE], id, &frames[id], sizeof frames[id], DEVICE_WRITES);
}

static void serve_network(void) {
    int id;
    while ((id = take(&network[SEND])) >= 0)
        receive_into(id);
    while ((id = take(&network[RECEIVE])) >= 0) {
        struct frame *frame = &frames[id];
        u32 bytes = 0;
        if (frame->type == SWAP16(ARP))
            bytes = answer_arp(&frame->arp);
        if (frame->type == SWAP16(IP))
            bytes = answer_ip(&frame->ip);
        frame->target = frame->source;
        frame->source = self.mac;
        if (bytes)
            offer(&network[SEND], id, frame, sizeof *frame - MTU + bytes, 0);
        else
            receive_into(id);
    }
}

static void start_network(void) {
    u16 port = start_device(NETWORK_CARD, HAS_MAC | ANY_LAYOUT, network, 2);
    if (!port)
        return;
    self.address = SWAP32(ADDRESS);
    for (u32 index = 0; index < sizeof self.mac; index++)
        self.mac.bytes[index] = IN(u8, port + CONFIGURATION + index);
    for (int id = 0; id < FRAMES; id++)
        receive_into(id);
}

static void await_tick(void) {
    __asm__ volatile("hlt" : : : "memory");
    serve_network();
}

/* Memory. The pages are rewritten in turn. One word is enough to make QEMU send a whole page. */

enum { FIRST_PAGE = 512, CHECKED_PAGES_PER_STEP = 1024 };

static u32 pass;
static u32 next_written;
static u32 next_checked;

static volatile u32 *word_of(u32 page) {
    return (u32 *)((FIRST_PAGE + page) * PAGE_BYTES) + page % 16;
}

static u32 content(u32 page) {
    return (page + boot) * 2654435761u + pass + (page < next_written);
}

static void check_page(u32 page) {
    if (*word_of(page) != content(page)) {
        report("wrong");
        *word_of(page) = content(page);
    }
}

static void use_memory(void) {
    for (int count = 0; count < DIRTY_PAGES_PER_S * TICKS_PER_STEP / TICKS_PER_S; count++) {
        check_page(next_written);
        ++*word_of(next_written);
        next_written = (next_written + 1) % FILLED_PAGES;
        pass += next_written == 0;
    }
    for (int count = 0; count < CHECKED_PAGES_PER_STEP; count++)
        check_page(next_checked++ % FILLED_PAGES);
}

/* The disk has the latest steps in a ring of sectors. `number` counts the writes of all boots. */

enum { READ = 0, WRITE = 1, FLUSH = 4, FIRST_SECTOR = 64, SECTORS = 64 };

struct entry { u32 number, boot, step; };
static struct queue disk;
static _Alignas(PAGE_BYTES) union { struct entry entry; u8 bytes[512]; } sectors[SECTORS];
static struct entry written[SECTORS];
static u32 writes;

static void ask_disk(u32 operation, u32 first, u32 count) {
    struct { u64 operation, sector; } request = {operation, FIRST_SECTOR + first};
    volatile u8 status = 0xff;
    u16 flags = HAS_NEXT | (operation == READ ? DEVICE_WRITES : 0);
    disk.descriptors[1] = (struct descriptor){(u32)&sectors[first], count * sizeof *sectors, flags, 2};
    disk.descriptors[count ? 2 : 1] = (struct descriptor){(u32)&status, 1, DEVICE_WRITES, 0};
    offer(&disk, 0, &request, sizeof request, HAS_NEXT);
    while (take(&disk) < 0)
        await_tick();
    if (status)
        report("stale");
}

static void recover(void) {
    ask_disk(READ, 0, SECTORS);
    for (int slot = 0; slot < SECTORS; slot++) {
        written[slot] = sectors[slot].entry;
        if (written[slot].number > writes) {
            writes = written[slot].number;
            boot = written[slot].boot;
            step = written[slot].step;
        }
    }
    report("found");
    for (u32 age = 0; age < SECTORS && age < writes; age++)
        if (written[(writes - age) % SECTORS].number != writes - age)
            report("stale");
}

static void check_disk(void) {
    int differs = 0;
    ask_disk(READ, 0, SECTORS);
    for (int slot = 0; slot < SECTORS; slot++)
        differs |= sectors[slot].entry.number != written[slot].number || sectors[slot].entry.boot != written[slot].boot;
    if (differs)
        report("stale");
}

static void store_step(void) {
    u32 slot = ++writes % SECTORS;
    written[slot] = (struct entry){writes, boot, step};
    sectors[slot].entry = written[slot];
    ask_disk(WRITE, slot, 1);
    ask_disk(FLUSH, 0, 0);
}

static void start_timer(void) {
    enum { DIVISOR = 1193182 / TICKS_PER_S };
    /* The 8259 delivers only the timer, as vector 32. */
    OUT(u8, 0x20, 0x11);
    OUT(u8, 0x21, 32);
    OUT(u8, 0x21, 4);
    OUT(u8, 0x21, 1);
    OUT(u8, 0x21, 0xfe);
    /* The 8254 is a rate generator. */
    OUT(u8, 0x43, 0x34);
    OUT(u8, 0x40, DIVISOR);
    OUT(u8, 0x40, DIVISOR >> 8);
    __asm__ volatile("sti");
}

void run(void) {
    OUT(u16, PM_ENABLE, POWER_BUTTON);
    start_timer();
    start_device(BLOCK_DEVICE, CAN_FLUSH, &disk, 1);
    recover();
    boot++;
    for (u32 page = 0; page < FILLED_PAGES; page++)
        *word_of(page) = content(page);
    start_network();
    for (step = 0;; step++) {
        u32 began = ticks;
        check_disk();
        store_step();
        report("count");
        use_memory();
        while (ticks - began < TICKS_PER_STEP)
            await_tick();
        if (IN(u16, PM_STATUS) & POWER_BUTTON)
            break;
    }
    report("clean");
    OUT(u16, PM_CONTROL, POWER_OFF);
    for (;;)
        await_tick();
}
