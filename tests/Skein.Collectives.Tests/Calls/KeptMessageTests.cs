using Skein.Collectives.Calls;
using Skein.TestKit;

namespace Skein.Collectives.Tests;

public sealed class KeptMessageTests
{
    [Theory]
    [InlineData(TransportKind.Tcp, 1, 0)]
    [InlineData(TransportKind.Tcp, 1, 3)]
    [InlineData(TransportKind.SharedMemory, 1, 3)]
    [InlineData(TransportKind.Tcp, 0, 3)]
    public void A_message_of_several_blocks_waits_for_its_receive(TransportKind transport, int receiver, int extraBytes)
    {
        var sent = new byte[(2 * KeptMessage.BlockBytes) + extraBytes];
        Random.Shared.NextBytes(sent);
        var received = new byte[sent.Length];

        Ranks.Run(2, transport, group =>
        {
            if (group.Rank == 0)
            {
                group.Send<byte>(sent, receiver, tag: 1);
                group.Send<byte>([], receiver, tag: 2);
            }

            if (group.Rank == receiver)
            {
                group.Recv<byte>([], 0, tag: 2);
                Assert.Equal(sent.Length, group.Recv<byte>(received, 0, tag: 1).Count);
            }

            group.Barrier();
        });

        Assert.True(sent.AsSpan().SequenceEqual(received));
    }

    [Fact]
    public void An_announced_length_allocates_only_one_block()
    {
        long before = GC.GetAllocatedBytesForCurrentThread();

        Assert.Equal(KeptMessage.BlockBytes, new KeptMessage(nint.MaxValue).Slice(0, int.MaxValue).Length);

        Assert.InRange(GC.GetAllocatedBytesForCurrentThread() - before, 0, KeptMessage.BlockBytes + (1 << 20));
    }
}
