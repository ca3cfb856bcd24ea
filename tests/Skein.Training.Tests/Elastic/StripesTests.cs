using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Elastic;

namespace Skein.Training.Tests.Elastic;

public sealed class StripesTests
{
    // Several pieces, the last one of 1 byte.
    private const int BlockBytes = (1 << 20) + 1;

    [Theory]
    [InlineData(2, "1")]
    [InlineData(3, "2")]
    [InlineData(4, "1:parity")]
    [InlineData(4, "2:parity")]
    [Trait("Tier", "Full")]
    public void Any_lost_ranks_are_rebuilt_by_the_others(
        int ranks, string redundancy) => Ranks.Run(ranks, TransportKind.SharedMemory, group =>
    {
        var stripes = new Stripes(ranks, Redundancy.Parse(redundancy));
        byte[] own = MemoryOf(group.Rank, stripes), parity = Zeros(stripes.Losses), rebuilt = Zeros(stripes.Blocks);
        stripes.ExchangeParity(group, AddressOf(own), AddressOf(parity), BlockBytes);
        for (int losses = 1; losses < 1 << ranks; losses++)
        {
            int[] places = [.. Enumerable.Range(0, ranks).Select(rank => (losses >> rank & 1) == 1 ? -1 : rank)];
            int[] lost = [.. Enumerable.Range(0, ranks).Where(rank => places[rank] < 0)];
            if (lost.Length > stripes.Losses) continue;
            foreach (int one in lost.Where(_ => places[group.Rank] >= 0))
            {
                Array.Clear(rebuilt);
                stripes.Rebuild(group, places, one, AddressOf(own), AddressOf(parity), BlockBytes, AddressOf(rebuilt));
                if (stripes.BuilderOf(one, places) == group.Rank)
                {
                    Assert.True(MemoryOf(one, stripes).AsSpan().SequenceEqual(rebuilt), $"rank {one} of {losses:b}");
                }
            }

            group.Barrier();
        }
    });

    [Theory]
    [InlineData(257, "1:parity", 16)]
    [InlineData(1024, "8:parity", 16)]
    [InlineData(1024, "250:parity", 6)]
    public void Stripes_stay_narrow_on_many_ranks(int ranks, string redundancy, int blocks) =>
        Assert.Equal(blocks, new Stripes(ranks, Redundancy.Parse(redundancy)).Blocks);

    [Fact]
    [Trait("Tier", "Full")]
    public void Stripes_that_span_only_some_ranks_rebuild_neighbours_across_the_end() => Ranks.Run(21, TransportKind.InProcess, group =>
    {
        const int Length = 100;
        var stripes = new Stripes(group.WorldSize, new Redundancy(2, useParity: true));
        byte[] own = MemoryOf(group.Rank, stripes, Length), parity = Zeros(stripes.Losses, Length);
        stripes.ExchangeParity(group, AddressOf(own), AddressOf(parity), Length);
        int[] places = [-1, .. Enumerable.Range(1, 19), -1];
        foreach (int lost in places[group.Rank] < 0 ? [] : (int[])[0, 20])
        {
            byte[] rebuilt = Zeros(stripes.Blocks, Length);
            stripes.Rebuild(group, places, lost, AddressOf(own), AddressOf(parity), Length, AddressOf(rebuilt));
            if (group.Rank == 1) Assert.Equal(MemoryOf(lost, stripes, Length), rebuilt);
            GC.KeepAlive(rebuilt);
        }

        group.Barrier();
        GC.KeepAlive((own, parity));
    });

    private static byte[] MemoryOf(int rank, Stripes stripes, int length = BlockBytes)
    {
        byte[] bytes = Zeros(stripes.Blocks, length);
        new Random(rank).NextBytes(bytes);
        return bytes;
    }

    private static byte[] Zeros(int blocks, int length = BlockBytes) => GC.AllocateArray<byte>(blocks * length, pinned: true);

    private static nint AddressOf(byte[] pinned) => Marshal.UnsafeAddrOfPinnedArrayElement(pinned, 0);
}
