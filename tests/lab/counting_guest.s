# A boot sector that counts in memory, about nine times a second, and powers off at the power button (q35 only).
# Each step is stored in the disk's second sector, and then printed on the serial port: "count BOOT STEP", in hex.
# If the disk does not have the previous step, memory and disk do not belong together, and it prints "stale" instead.
.code16
.set BOOT, 0x8000
.set STEP, 0x8002
.set PM1, 0x600

    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %es
    mov %ax, %ss
    mov $0x7c00, %sp
    sti
    mov $PM1 + 2, %dx
    mov $0x100, %ax
    out %ax, %dx
    call read
    mov BOOT, %di
    inc %di
    xor %bp, %bp
step:
    mov %di, BOOT
    mov %bp, STEP
    mov $0x301, %ax
    call disk
    mov $count, %si
    call report
    hlt
    hlt
    mov $PM1, %dx
    in %dx, %ax
    test $0x100, %ax
    jnz off
    call read
    cmp BOOT, %di
    jne wrong
    cmp STEP, %bp
    je next
wrong:
    mov $stale, %si
    call report
next:
    inc %bp
    jmp step
off:
    mov $clean, %si
    call report
    mov $PM1 + 4, %dx
    mov $0x2000, %ax
    out %ax, %dx
halt:
    hlt
    jmp halt

read:
    mov $0x201, %ax
disk:
    mov $BOOT, %bx
    mov $2, %cx
    mov $0x80, %dx
    int $0x13
    ret

# Each line starts with its line end, because a power cut may leave the previous one unfinished.
report:
    mov $0x3f8, %dx
    mov $6, %cx
    rep outsb
    mov %di, %bx
    call number
    mov %bp, %bx
number:
    mov $' ', %al
    out %al, %dx
    mov $4, %cx
digit:
    rol $4, %bx
    mov %bl, %al
    and $15, %al
    cmp $10, %al
    sbb $0x69, %al
    das
    out %al, %dx
    loop digit
    ret

count: .ascii "\ncount"
stale: .ascii "\nstale"
clean: .ascii "\nclean"
.org 510
.word 0xaa55
