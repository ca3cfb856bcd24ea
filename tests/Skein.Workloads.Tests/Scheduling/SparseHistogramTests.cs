using Skein.Collectives;
using Skein.TestKit;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Tests.Scheduling;

public sealed class SparseHistogramTests
{
    [Theory]
    [InlineData(TransportKind.Tcp)]
    [InlineData(TransportKind.SharedMemory)]
    [Trait("Tier", "Full")]
    public void Every_rank_receives_its_blocks_and_a_network_carries_no_empty_bins(TransportKind transport)
    {
        // Empty, not a whole number of bins, and longer than one piece of a stream.
        int[] lengths = [0, 40, 3 << 20];
        byte[][] inputs = [.. Enumerable.Range(0, 3).Select(rank => CreateHistograms(lengths.Sum(), seed: rank))];
        Ranks.Run(3, transport, group =>
        {
            var peers = new GroupPeers(group);
            var output = new byte[3 * lengths[group.Rank]];
            long before = group.BytesSent;

            for (int call = 0; call < 2; call++) peers.AllToAll(inputs[group.Rank], output, lengths);

            int start = lengths[..group.Rank].Sum();
            Assert.True(output.SequenceEqual(inputs.SelectMany(input => input[start..(start + lengths[group.Rank])])));
            double sentShare = (group.BytesSent - before) / 2.0 / lengths[2];
            if (transport == TransportKind.Tcp && group.Rank == 0) Assert.InRange(sentShare, 0.09, 0.12);
        });
    }

    // A tenth of the bins are filled.
    private static byte[] CreateHistograms(int length, int seed)
    {
        var random = new Random(seed);
        var bytes = new byte[length];
        random.NextBytes(bytes.AsSpan(0, 40));
        for (int bin = 40; bin < length; bin += 16)
        {
            if (random.Next(10) == 0) bytes[bin + random.Next(16)] = 1;
        }

        return bytes;
    }
}
