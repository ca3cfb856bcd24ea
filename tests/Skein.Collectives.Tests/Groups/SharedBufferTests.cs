using System.Buffers;
using System.Runtime.CompilerServices;

namespace Skein.Collectives.Tests.Groups;

public sealed class SharedBufferTests
{
    [Fact]
    public void The_pin_of_a_pending_send_keeps_the_owner_of_the_memory_alive()
    {
        using MemoryHandle pin = PinOrphan(out WeakReference owner);

        GC.Collect();

        Assert.True(owner.IsAlive);
    }

    [MethodImpl(MethodImplOptions.NoInlining)]
    private static MemoryHandle PinOrphan(out WeakReference reference)
    {
        var owner = new object();
        reference = new(owner);
        return new SharedBuffer<byte>(0, 0, _ => GC.KeepAlive(owner)).Pin();
    }
}
