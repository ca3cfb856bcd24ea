using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.Data.Images;
using Skein.Data.Storage;
using Skein.TestKit;
using Skein.Workloads.Forecasting;
using Skein.Workloads.Recommending;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests.Faults;

/// <summary>After a change of ranks, the kept series, users and images are those that one process prepares.</summary>
[Trait("Tier", "Full")]
public sealed class KeptShareTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-kept-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("forecast", 30)]
    [InlineData("forecast", 2)]
    [InlineData("recommend", 200)]
    [InlineData("recommend by time", 3)]
    public void Ranks_that_leave_and_join_need_no_row_of_the_files(string name, int keys)
    {
        (LearningTask task, TaskOptions job) = Write(name, keys);
        string[] whole = Load(task, job, [null]);
        KeptData?[] kept = [.. Enumerable.Range(0, 5).Select(_ => task.CreateKeptData())];
        Assert.Equal(whole, Load(task, job, kept[..4]));
        File.WriteAllText(job.Data, "the rows,are gone\n");

        foreach (int[] members in (int[][])[[0, 2, 3], [0, 1, 2, 3, 4], [1, 3, 4], [1, 4], [4], [0, 4]])
        {
            foreach (int lost in Enumerable.Range(0, kept.Length).Except(members)) kept[lost]!.Dispose();
            Assert.Equal(whole, Load(task, job, [.. members.Select(member => kept[member])]));
        }
    }

    [Theory]
    [InlineData("forecast")]
    [InlineData("recommend")]
    public void The_files_are_read_again_if_a_share_and_its_copy_are_lost_together(string name)
    {
        (LearningTask task, TaskOptions job) = Write(name, keys: 30);
        KeptData?[] kept = [.. Enumerable.Range(0, 4).Select(_ => task.CreateKeptData())];
        Assert.Equal(Load(task, job, kept), Load(task, job, kept[..2]));
    }

    [Theory]
    [InlineData(true, true)]
    [InlineData(true, false)]
    [InlineData(false, true)]
    public void Only_the_images_of_a_lost_rank_are_decoded_again(bool keepsPixels, bool isDivided)
    {
        const int Images = 24;
        KeptImages[] kept = [new(), new(), new(), new()];

        Assert.Equal(Images, CountReads(kept[..3]));
        Assert.Equal(0, CountReads(kept));
        Assert.Equal(Images / 4, CountReads(kept[1..]));

        int CountReads(KeptImages[] members)
        {
            int reads = 0;
            Ranks.Run(members.Length, TransportKind.Tcp, group =>
            {
                ImageEntry[] listed = [.. Enumerable.Range(0, Images).Select(at => new ImageEntry($"{at}", "a", () => Read(at)))];
                for (int at = 0; at < Images; at++) listed[at].Owner = at % members.Length;
                var scan = new ImageScan(new(1, 1, 3), keepsPixels, false, SharedReading.Of(group), isDivided)
                {
                    Earlier = members[group.Rank],
                };
                foreach ((int at, ScannedImage image) in scan.Run(listed, []).Index())
                {
                    bool hasPixels = keepsPixels && (!isDivided || image.Entry.Owner == group.Rank);
                    Assert.Equal((at, 100, 200), image.Statistics.Sums);
                    Assert.Equal(hasPixels ? [(byte)at, 100, 200] : null, image.Pixels);
                }
            });
            return reads;

            // A BMP of one pixel.
            byte[] Read(int red)
            {
                Interlocked.Increment(ref reads);
                int[] header = [58, 0, 54, 40, 1, 1, (24 << 16) | 1, 0, 4, 0, 0, 0, 0];
                return [.. "BM"u8, .. MemoryMarshal.AsBytes(header.AsSpan()), 200, 100, (byte)red, 0];
            }
        }
    }

    private static string[] Load(LearningTask task, TaskOptions job, KeptData?[] members)
    {
        var lines = new string[members.Length][];
        Ranks.Run(members.Length, TransportKind.Tcp, group =>
        {
            using TaskData data = task.Prepare(job with { Group = SharedReading.Of(group), Kept = members[group.Rank] });
            data.LoadAsync(CancellationToken.None).AsTask().GetAwaiter().GetResult();
            string common = $"{data.Rows} {data.Identity} {string.Join('|', data.Report)} {data.Describe("").Preprocessing}";
            lines[group.Rank] = [.. DescribeShare(data).Select(line => $"{line} {common}")];
        });
        return [.. lines.SelectMany(static own => own)];
    }

    private static IEnumerable<string> DescribeShare(TaskData data)
    {
        if (data is RecommendData { Shard: var shard })
        {
            return from user in shard.Users.Index()
                   from rows in new[] { shard.Training, shard.HeldOut, shard.Test, shard.Unsplit }.OfType<SparseRows>()
                   select $"{user.Item} {string.Join(' ', rows[user.Index].ToArray())}";
        }

        return from series in ((ForecastRows)data.Splits!.Train).Data.Series
               from values in series.Columns.Append(series.Values).Append([.. series.Times.Select(static time => time.Instant)])
               select $"{series.Name} {string.Join(' ', values)}";
    }

    private (LearningTask, TaskOptions) Write(string name, int keys)
    {
        var random = new Random(1);
        var job = new TaskOptions { Data = Path.Combine(folder, "rows.csv"), Target = "y", TimeColumn = "day" };
        IEnumerable<string> rows =
            from day in Enumerable.Range(0, 60)
            from key in Enumerable.Range(0, keys)
            select $"ké{key},{new DateOnly(2020, 1, 1).AddDays(day):O},{random.Next(90)},{key + (day % 7) + random.Next(1, 4)}";
        File.WriteAllLines(job.Data, rows.Prepend("key,day,x,y"));
        if (name == "forecast") return (new ForecastTask(), job with { GroupColumn = "key", Horizon = 3, KnownColumns = ["x"] });
        return (new RecommendTask(), job with { UserColumn = "key", ItemColumn = "x", TimeColumn = name == "recommend" ? null : "day" });
    }
}
