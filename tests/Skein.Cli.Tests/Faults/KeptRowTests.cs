using System.IO.Compression;
using Skein.Collectives;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tables.Recovery;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Faults;

/// <summary>After a change of ranks, the kept and the lost rows together are the table that one process prepares.</summary>
[Trait("Tier", "Full")]
public sealed class KeptRowTests : IDisposable
{
    private const int Files = 4, RowsPerFile = 700;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-kept-").FullName;
    private readonly KeptRows[] kept = [.. Enumerable.Range(0, 5).Select(static _ => new KeptRows())];

    public void Dispose()
    {
        foreach (KeptRows rows in kept) rows.Dispose();
        Environment.SetEnvironmentVariable("SKEIN_DATA_MEMORY", null);
        Directory.Delete(folder, recursive: true);
    }

    [Theory]
    [InlineData("csv", "")]
    [InlineData("csv", "classes")]
    [InlineData("csv", "groups", Traits = ["Duration", "Long"])]
    [InlineData("csv", "time", Traits = ["Duration", "Long"])]
    [InlineData("csv", "weights and test data")]
    [InlineData("csv", "bad rows")]
    [InlineData("csv", "streamed")]
    [InlineData("csv.gz", "", Traits = ["Duration", "Long"])]
    [InlineData("jsonl", "", Traits = ["Duration", "Long"])]
    public void Ranks_that_leave_and_join_keep_the_same_table(string format, string variant)
    {
        TaskOptions job = Write(format, variant);
        string[] whole = Load(job, [null]);
        if (variant == "streamed") Environment.SetEnvironmentVariable("SKEIN_DATA_MEMORY", "1KiB");

        foreach (int[] members in (int[][])[[0, 1, 2, 3], [0, 2, 3], [0, 1, 2, 3, 4], [1, 3, 4], [1, 4], [4]])
        {
            foreach (int lost in Enumerable.Range(0, kept.Length).Except(members)) kept[lost].Dispose();
            long rowsRead = 0;
            job = job with { Progress = rows => Interlocked.Exchange(ref rowsRead, rows) };
            Assert.Equal(whole, Load(job, [.. members.Select(member => kept[member])]));
            Assert.True(members.Length != 5 || rowsRead == 0, "a join read rows");
        }
    }

    [Fact]
    public void Only_the_files_of_the_lost_rank_are_read_and_a_change_in_them_is_noticed()
    {
        TaskOptions job = Write("csv", "");
        string[] whole = Load(job, kept[..4]);
        foreach (int file in (int[])[2, 3]) File.WriteAllText(PathOf(file, "csv"), "gone");

        Assert.Equal(whole, Load(job, kept[1..4]));

        File.WriteAllLines(PathOf(0, "csv"), File.ReadAllLines(PathOf(0, "csv")).Select(static line => line.Replace(",7", ",8")));
        var errors = Assert.Throws<AggregateException>(() => Load(job, kept[2..4]));
        Assert.All(errors.InnerExceptions, static error => Assert.IsType<InvalidDataException>(error));
        Assert.All(kept[2..4], static rows => Assert.True(rows.HasFailed));
    }

    [Fact]
    public void The_table_is_prepared_again_if_keys_and_their_copy_are_lost_together()
    {
        TaskOptions job = Write("csv", "groups");
        Assert.Equal(Load(job, kept[..4]), Load(job, kept[..2]));
    }

    /// <summary>Returns every row of every split with its keys, in order.</summary>
    private static string[] Load(TaskOptions job, KeptRows?[] members)
    {
        var lines = new List<string>[members.Length, 3];
        Ranks.Run(members.Length, TransportKind.Tcp, group =>
        {
            using TaskData data = new TreeTask().Prepare(job with { Group = SharedReading.Of(group), Kept = members[group.Rank] });
            data.LoadAsync(CancellationToken.None).AsTask().GetAwaiter().GetResult();
            TrainingData splits = data.Splits!;
            foreach ((int split, var rows) in new[] { splits.Train, splits.Validation!.Data, splits.Test }.Index())
            {
                lines[group.Rank, split] = Describe(rows, splits.Split!.Of((RowRole)split), SharedReading.Of(group));
            }
        });
        return
        [
            .. from split in Enumerable.Range(0, 3)
               from rank in Enumerable.Range(0, members.Length)
               from line in lines[rank, split]
               select line,
        ];
    }

    private static List<string> Describe(Dataset<(Tensor Features, Tensor Labels)> rows, RowKeys keys, ReadingGroup peers)
    {
        using var scope = NewDisposeScope();
        (int first, int count) = rows.ShareOf(peers);
        (Tensor features, Tensor labels) = rows.Gather([.. Enumerable.Range(first, count)], CPU);
        float[] values = [.. cat([features, labels.to(float32).reshape(count, -1)], 1).data<float>()];
        return
        [
            .. values.Chunk(values.Length / count).Select((row, at) =>
                $"{rows.Checksum} {string.Join(' ', row)} {keys.Labels[at]} {keys.Units?[at]} {keys.Times?[at]} {keys.HasGroups}"
                + $" {keys.Seen?[at]}"),
        ];
    }

    private string PathOf(int file, string format) => Path.Combine(folder, "data", $"part-{file}.{format}");

    private TaskOptions Write(string format, string variant)
    {
        Directory.CreateDirectory(Path.Combine(folder, "data"));
        var random = new Random(1);
        for (int file = 0; file < Files; file++) WriteFile(PathOf(file, format), file);
        WriteFile(Path.Combine(folder, $"other.{format}"), Files);
        bool isWeighted = variant == "weights and test data";
        if (isWeighted) File.AppendAllLines(Path.Combine(folder, "other.csv"), File.ReadLines(PathOf(0, format)).Skip(1).Take(20));
        return new()
        {
            Data = Path.Combine(folder, "data"),
            Target = variant == "classes" ? "shop" : "y",
            MaxSmallRows = 100,
            GroupColumn = variant == "groups" ? "shop" : null,
            TimeColumn = variant == "time" ? "day" : null,
            WeightColumn = isWeighted ? "w" : null,
            TestData = isWeighted ? Path.Combine(folder, $"other.{format}") : null,
            SkipBadRows = variant == "bad rows",
        };

        void WriteFile(string path, int file)
        {
            using Stream stream = format == "csv.gz" ? new GZipStream(File.Create(path), CompressionLevel.Fastest) : File.Create(path);
            using var text = new StreamWriter(stream);
            if (format != "jsonl") text.WriteLine("shop,day,x,w,y");
            for (int row = 0; row < RowsPerFile; row++)
            {
                string day = $"{new DateOnly(2020, 1, 1).AddDays(((file * RowsPerFile) + row) / 5):O}";
                (int shop, int x, int w) = (random.Next(10, 50), random.Next(1000, 9999), random.Next(1, 5));
                string y = variant == "bad rows" && row % 50 == 7 ? "" : $"{x + random.Next(99)}.5";
                text.WriteLine(format == "jsonl" ? $$"""{"shop":"s{{shop}}","x":{{x}},"y":{{y}}}""" : $"s{shop},{day},{x},{w},{y}");
            }
        }
    }
}
