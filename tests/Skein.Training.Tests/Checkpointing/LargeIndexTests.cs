using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Transfer;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The plan and the index of a checkpoint of many ranks.</summary>
[Trait("Tier", "Full")]
public sealed class LargeIndexTests : IDisposable
{
    private const int World = 1024, Width = 1000;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-index-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(StateRule.Averaged)]
    [InlineData(StateRule.Placed)]
    [Trait("Duration", "Long")]
    public void The_index_of_1024_ranks_and_300_parameters_with_moments_is_under_8_MB(StateRule rule)
    {
        PartMetadata[] copies = ListCopies(0, World);
        CheckpointPlan.RankParts[] ranks =
            [.. Enumerable.Range(0, World).Select(rank => new CheckpointPlan.RankParts(ListParts(rank), rank))];
        WrittenFile[] files = [.. Enumerable.Range(0, World).Select(CreateFile)];

        CheckpointPlan plan = Time("plan", () => new CheckpointPlan(0, "tag", ranks, balancesLoad: true));
        CheckpointIndex index = Time("describe", () => plan.BuildIndex(CheckpointIndex.Empty(default, "any"), files));
        byte[] stored = Time("write", index.Write);
        CheckpointIndex read = Time($"read {stored.Length} bytes", () => CheckpointIndex.Read(stored, "index"));

        Assert.InRange(stored.Length, 0, 8_000_000);
        Assert.Equal(900, read.Tensors.Count);
        Assert.Equal(index.Tensors[^1].Slices.Select(Format), read.Tensors[^1].Slices.Select(Format));
        long elements = read.Tensors[0].Slices.Sum(static slice => slice.Shape[0] * slice.Shape[1]);
        Assert.Equal((rule == StateRule.Placed ? 1L : World) * Width * Width, elements);

        PartMetadata[] ListParts(int rank) => rule == StateRule.Placed ? ListShards(rank) : copies;

        static WrittenFile CreateFile(int rank) => new(1L << 32, [.. Enumerable.Range(rank << 20, 900).Select(static sum => (uint)sum)]);

        static string Format(SavedSlice slice) =>
            $"{slice.File} {slice.Key} {slice.Copy} {slice.Crc32c} {string.Join(',', slice.Offset.Concat(slice.Shape))}";
    }

    [Fact]
    public void Ranks_with_the_same_tensors_describe_them_once() => Ranks.Run(16, TransportKind.Tcp, static group =>
    {
        var plan = CheckpointPlan.Create([group], ListCopies(group.Rank, group.WorldSize));

        Assert.Equal(Enumerable.Repeat(5, 900), plan.ListSlices(5).Select(static slice => slice.Copy));
        Assert.InRange(group.BytesSent, 0, (group.Rank == 0 ? 5000 : 500) * group.WorldSize);
    });

    [Fact]
    public void Reports_reach_the_first_rank_in_order_beyond_the_stores_limit() => Ranks.Run(7, TransportKind.Tcp, static group =>
    {
        byte[][]? all = new ReportTree(group, group.Rank, group.WorldSize).GatherAsync("1", Report(group.Rank)).GetAwaiter().GetResult();

        if (group.Rank == 0) Assert.All(Enumerable.Range(0, 7), rank => Assert.True(Report(rank).SequenceEqual(all![rank])));
        group.Barrier();

        // Two of them fill a value exactly.
        static byte[] Report(int rank) => [.. Enumerable.Repeat((byte)rank, (1 << 19) - sizeof(int))];
    });

    [Fact]
    public void A_packed_index_reads_its_files_and_refuses_any_changed_slice()
    {
        const int Files = 40;
        var whole = TensorSlice.Whole([Files, 9000]);
        using Tensor values = arange(whole.Count, float32);
        var folder = new CheckpointFolder(new FolderStorage(directory));
        PartMetadata[][] parts = [.. Enumerable.Range(0, Files).Select(ListParts)];
        CheckpointIndex plain = folder.WriteAll(
            CheckpointIndex.Empty(default, "any"), parts, (rank, part) => part == 0 ? values : values.view(Files, -1)[rank]);
        Assert.Equal(1, plain.Version);
        folder.Commit(plain with { Version = CheckpointIndex.PackedVersion });

        var checkpoint = Checkpoint.Open(folder.Storage);

        Assert.Empty(checkpoint.Verify());
        Assert.True(checkpoint.Read("replicated")!.bytes.SequenceEqual(values.bytes));
        Assert.True(checkpoint.Read("sharded")!.bytes.SequenceEqual(values.bytes));
        Assert.Equal(7 * 9000, checkpoint.Read("copies", 7)![0].item<float>());
        byte[] stored = checkpoint.Index.Write();
        for (int at = stored.AsSpan().IndexOf("packed_slices"u8); at < stored.Length; at += 3)
        {
            byte[] changed = [.. stored];
            changed[at] = (byte)(changed[at] == '/' ? 'A' : '/');
            Assert.Throws<InvalidDataException>(() => CheckpointIndex.Read(changed, "index"));
        }

        PartMetadata[] ListParts(int rank) =>
        [
            PartMetadata.Of("replicated", float32, new(whole)),
            PartMetadata.Of("sharded", float32, new(whole.Along(0, rank, 1))),
            PartMetadata.Of("copies", float32, new(TensorSlice.Whole([9000]), StateRule.Averaged, rank, Files)),
        ];
    }

    private static PartMetadata[] ListCopies(int rank, int ranks)
    {
        var placement = new Placement(TensorSlice.Whole([Width, Width]), StateRule.Averaged, rank, ranks);
        return [.. Enumerable.Range(0, 900).Select(tensor => PartMetadata.Of($"model.layers.{tensor}.weight", float32, placement))];
    }

    // As in ZeRO, ten tensors form a unit, and the ranks' shards of a unit end within rows.
    private static PartMetadata[] ListShards(int rank)
    {
        const long Size = Width * Width;
        List<PartMetadata> parts = [];
        for (int tensor = 0; tensor < 900; tensor++)
        {
            long first = Math.Max(0, (10 * Size * rank / World) - (tensor % 10 * Size));
            long end = Math.Min(Size, (10 * Size * (rank + 1) / World) - (tensor % 10 * Size));
            if (end <= first) continue;
            TensorSlice slice = TensorSlice.Whole([Width, Width]).Range(first, end - first);
            parts.Add(PartMetadata.Of($"model.layers.{tensor}.weight", float32, new(slice)));
        }

        return [.. parts];
    }

    private static T Time<T>(string name, Func<T> work)
    {
        TimeSpan before = Environment.CpuUsage.TotalTime;
        T result = work();
        TestContext.Current.TestOutputHelper?.WriteLine($"{name}: {(Environment.CpuUsage.TotalTime - before).TotalSeconds:F2} CPU seconds");
        return result;
    }
}
