# The boot sector of counting_guest.c, and its timer interrupt.
.set PROGRAM_SECTORS, 31
# As given to the linker. Its own __bss_start lies below the ROMs, which QEMU needs to load a state.
.set VARIABLES, 0x100000
.set CODE, 8
.set DATA, 16
.set SECOND_SERIAL_PORT, 0x2f8
.set TIMER_VECTOR, 32

.code16
    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %ss
    mov $0x7c00, %esp
    mov $read_request, %si
    mov $0x42, %ah
    int $0x13
    cli
    lgdt segment_table
    lidt interrupt_table
    mov $0x11, %eax
    mov %eax, %cr0
    ljmp $CODE, $protected

.code32
protected:
    mov $DATA, %ax
    mov %ax, %ds
    mov %ax, %es
    mov %ax, %ss
    mov $0x80000, %esp
    mov $VARIABLES, %edi
    mov $_end, %ecx
    sub %edi, %ecx
    xor %al, %al
    rep stosb
    call run

tick:
    pusha
    # QEMU 7.2's emulation misses writes through a TLB entry that is older than the migration's pass.
    # Toggling CR0.WP empties the TLB.
    mov %cr0, %eax
    xor $0x10000, %eax
    mov %eax, %cr0
    incl ticks
    mov $SECOND_SERIAL_PORT, %dx
    mov $'.', %al
    out %al, %dx
    # End of interrupt.
    mov $0x20, %al
    out %al, $0x20
    popa
spurious:
    # Like iret, which KVM cannot emulate. On a host without hardware virtualization, it emulates all of this guest.
    push 8(%esp)
    popf
    ret $8

read_request:
    .word 16, PROGRAM_SECTORS, 0x7e00, 0
    .quad 1
segments:
    .quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff
segment_table:
    .word 3 * 8 - 1
    .long segments
gates:
    .word tick, CODE, 0x8e00, 0
    .rept 7
    .word spurious, CODE, 0x8e00, 0
    .endr
# Exceptions have no gates, and reset the machine.
interrupt_table:
    .word (TIMER_VECTOR + 8) * 8 - 1
    .long gates - TIMER_VECTOR * 8
.org 510
.word 0xaa55
