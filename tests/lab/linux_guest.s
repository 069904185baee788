# The boot sector of the Linux guest, on its disk and on its CD. It loads three parts that follow each other, and starts
# the first. The assembler is given their addresses and their sizes in chunks.
.set CHUNK, 0x8000
.set BUFFER, 0x30000
.set FIRST_CD, 0xe0

.code16
    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %es
    mov %ax, %ss
    mov $0x7c00, %sp
    cmp $FIRST_CD, %dl
    jb load_all
    shrw $2, blocks
    shrl $2, block
load_all:
    mov $SETUP, %ebx
    mov $SETUP_CHUNKS, %cx
    call load
    mov $KERNEL, %ebx
    mov $KERNEL_CHUNKS, %cx
    call load
    mov $INITRAMFS, %ebx
    mov $INITRAMFS_CHUNKS, %cx
    call load
    cli
    mov $SETUP >> 4, %ax
    mov %ax, %ds
    mov %ax, %es
    mov %ax, %ss
    mov $HEAP_END, %sp
    ljmp $(SETUP >> 4) + 0x20, $0

# Copy the next %cx chunks to the address %ebx.
load:
    pushal
    mov %bx, target + 2
    shr $16, %ebx
    mov %bl, target + 4
    mov %bh, target + 7
    mov $read_request, %si
    mov $0x42, %ah
    int $0x13
    mov $move_request, %si
    mov $CHUNK / 2, %cx
    mov $0x87, %ah
    int $0x15
    movzwl blocks, %eax
    add %eax, block
    popal
    add $CHUNK, %ebx
    loop load
    ret

read_request:
    .word 16
blocks:
    .word CHUNK / 512, 0, BUFFER >> 4
block:
    .quad START / 512
move_request:
    .quad 0, 0
    .byte 0xff, 0xff, 0, 0, BUFFER >> 16, 0x93, 0, 0
target:
    .byte 0xff, 0xff, 0, 0, 0, 0x93, 0, 0
    .quad 0, 0
.org 510
    .word 0xaa55
