using System.Security.Cryptography;
using System.Text.Json;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Training.Data;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

/// <summary>Counts the work for a streamed table after an interruption or a lost host, and compares the rows with a cold start.</summary>
[Trait("Tier", "Full")]
public sealed class RowRepairTests : IDisposable
{
    private const int Files = 20, RowsPerFile = 100;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-repair-").FullName;
    private Func<TaskOptions, TaskOptions> configure = static job => job;
    private long memoryBytes;

    public RowRepairTests() => Write(seed: 1);

    public void Dispose() => Directory.Delete(folder, recursive: true);

    // Each letter is the host of a rank.
    [Theory]
    [InlineData("abcd", "abxd", 0.25)]
    [InlineData("abcd", "bcdx", 0.25)]
    [InlineData("aabb", "bbxx", 0.5)]
    public void A_lost_host_costs_its_own_rows(string hosts, string laterHosts, double lost)
    {
        Outcome cold = Open(hosts);

        Outcome repaired = Open(laterHosts);

        Assert.False(repaired.WasPrepared);
        // The splits' ranges end in different files.
        Assert.InRange(repaired.RowsRead, lost * Files * RowsPerFile, ((lost * Files) + 3) * RowsPerFile);
        Assert.Equal(cold.Content, repaired.Content);
        Assert.Equal(0, Open(laterHosts).RowsRead);
    }

    [Theory]
    [InlineData("dcba", true)]
    [InlineData("xxcy", false)]
    public void Rows_that_another_host_has_are_not_read(string laterHosts, bool divides)
    {
        Outcome cold = Open("abcd", divides);

        Assert.Equal(new(WasPrepared: false, RowsRead: 0, cold.Content), Open(laterHosts, divides));
    }

    [Theory]
    [InlineData("abxd", false)]
    [InlineData("abcd", true)]
    public void Two_neighbours_may_be_lost_in_turn_but_not_at_once(string between, bool isPrepared)
    {
        Outcome cold = Open("abcd");
        Open(between);

        Outcome later = Open("abxy");

        Assert.Equal((isPrepared, cold.Content), (later.WasPrepared, later.Content));
    }

    [Fact]
    public void Files_that_give_other_rows_are_prepared_again()
    {
        Open("abcd");
        Write(seed: 2);

        Assert.Equal(Open("efgh").Content, Open("abxd").Content);
    }

    [Fact]
    public void Rows_that_fit_into_memory_need_no_cache_on_a_new_host()
    {
        Outcome cold = Open("ab");
        File.WriteAllText(Path.Combine(folder, "x"), "not a folder");
        memoryBytes = 1 << 20;

        Assert.Equal(cold.Content, Open("ax").Content);
    }

    [Theory]
    [InlineData("a", true)]
    [InlineData("aabb", true)]
    [InlineData("aabb", false)]
    public void An_interrupted_encoding_reads_each_row_once_more(string hosts, bool divides)
    {
        Interrupt(hosts, divides);

        Outcome resumed = Open(hosts, divides);

        Outcome cold = Open(hosts.Replace('a', 'x').Replace('b', 'y'), divides);
        Assert.Equal(new(WasPrepared: false, Files * RowsPerFile, cold.Content), resumed);
        Assert.InRange(cold.RowsRead, 3 * Files * RowsPerFile, long.MaxValue);
        Assert.Equal(ListEntries('x').Length, ListEntries('a').Length);
    }

    [Theory]
    [InlineData("abcd")]
    [InlineData("abcx")]
    public void A_part_that_was_finished_before_an_interruption_is_kept(string laterHosts)
    {
        Outcome cold = Open("efgh");
        Interrupt("abcd");
        string finished = Assert.Single(ListEntries('g'));
        File.Copy(finished, Path.Combine(folder, "c", Path.GetFileName(finished)));

        Outcome resumed = Open(laterHosts);

        Assert.Equal((false, cold.Content), (resumed.WasPrepared, resumed.Content));
        Assert.InRange(resumed.RowsRead, 0.75 * Files * RowsPerFile, ((0.75 * Files) + 3) * RowsPerFile);
    }

    [Theory]
    [InlineData("ab", false)]
    [InlineData("a", false)]
    [InlineData("ab", true)]
    public void A_resumed_encoding_reads_cells_and_skips_rows_as_the_preparation_did(string hosts, bool isFold)
    {
        string data = WriteUntidy("untidy.csv", 0, 6000);
        string? test = isFold ? null : WriteUntidy("other.csv", 5800, 300);
        configure = job => job with
        {
            Data = data,
            TestData = test,
            WeightColumn = "w",
            SkipBadRows = true,
            Folds = isFold ? 3 : null,
            Fold = isFold ? 1 : null,
        };
        Interrupt(hosts);

        Outcome resumed = Open(hosts);

        Assert.Equal((false, Open("xy"[..hosts.Length]).Content), (resumed.WasPrepared, resumed.Content));
    }

    [Fact]
    public void A_truncated_split_is_prepared_again()
    {
        Interrupt("ab");
        using (FileStream entry = File.OpenWrite(Assert.Single(ListEntries('b')))) entry.SetLength(entry.Length - 1);

        Assert.Equal(Open("xy"), Open("ab"));
    }

    [Fact]
    public void The_split_of_other_rows_fails_only_one_start()
    {
        Interrupt("ab");
        File.AppendAllLines(Path.Combine(folder, "data", "00.csv"), ["s1,c1,1.5,True"]);

        Assert.Throws<InvalidDataException>(() => Open("ab"));

        Assert.Equal(Open("xy"), Open("ab"));
    }

    private static string Describe(Dataset<(Tensor Features, Tensor Labels)> rows, RowKeys keys)
    {
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = rows.Gather([.. Enumerable.Range(rows.Owned.First, rows.Owned.Count)], CPU);
        using var content = new MemoryStream();
        content.Write(features.bytes);
        content.Write(labels.bytes);
        keys.Write(content);
        return $"{rows.Owned} {rows.Checksum} {Convert.ToHexString(SHA256.HashData(content.ToArray()))}";
    }

    private static string Describe(EncodedTable table)
    {
        using TrainingData data = table.Load(CancellationToken.None);
        string training = Describe(data.Train, data.Split!.Of(RowRole.Training));
        string heldOut = Describe(data.Test, data.Split.Of(RowRole.Test));
        string distinct = JsonSerializer.Serialize(table.DistinctValues);
        return $"{training} {heldOut} {table.Preprocessor.ToJson()} {distinct} {string.Concat(table.Report.Lines)}";
    }

    private void Write(int seed)
    {
        var random = new Random(seed);
        Directory.CreateDirectory(Path.Combine(folder, "data"));
        for (int file = 0; file < Files; file++)
        {
            IEnumerable<string> rows = Enumerable.Range(0, RowsPerFile)
                .Select(row => $"s{random.Next(400)},c{random.Next(5)},{random.Next(1000)}.5,{row % 3 == 0}");
            File.WriteAllLines(Path.Combine(folder, "data", $"{file:00}.csv"), rows.Prepend("site,color,x,y"));
        }
    }

    // Only late rows decide the order of the dates and the decimal mark.
    private string WriteUntidy(string name, int first, int count)
    {
        string path = Path.Combine(folder, name);
        File.WriteAllLines(path, Enumerable.Range(first, count).Select(FormatRow).Prepend("site;mass;day;price;w;y"));
        return path;

        static string FormatRow(int row)
        {
            bool isLate = row > 5900;
            string day = $"{(isLate ? 25 : 1 + (row % 12)):00}/{1 + (row % 7):00}/2024";
            string price = isLate ? $"{row % 50}.25" : $"{1 + (row % 9)}.{100 + (row % 800)}";
            return $"s{row % 400};{row % 97},5 kg;{day};{price};{(row % 50) - 1};{row * 37 % 1001}";
        }
    }

    private string[] ListEntries(char host) => Directory.GetFiles(Path.Combine(folder, $"{host}"));

    private void Interrupt(string hosts, bool divides = true) =>
        Assert.ThrowsAny<OperationCanceledException>(() => Open(hosts, divides, stopsEncoding: true));

    private Outcome Open(string hosts, bool divides = true, bool stopsEncoding = false)
    {
        bool wasPrepared = false;
        long rowsRead = 0;
        string[] contents = ThreadGroup.Run(hosts.Length, OpenPart);
        return new(wasPrepared, rowsRead, string.Join('\n', contents));

        string OpenPart(ReadingGroup group)
        {
            var job = new TaskOptions { Data = Path.Combine(folder, "data"), Target = "y", GroupColumn = "site", MaxSmallRows = 100 };
            bool stops = false;
            job = configure(job) with { Group = group, Progress = CountBatch };
            TablePlan plan = job.PlanTable();
            var streaming = new TableStreaming
            {
                Group = group,
                LocalWorkers = hosts.Count(host => host == hosts[group.Rank]),
                MayDivide = divides,
                MemoryBytes = memoryBytes,
                Cache = new(Path.Combine(folder, $"{hosts[group.Rank]}")),
                Identify = static () => "",
            };
            return Describe(EncodedTable.Open(Prepare, streaming, () => job.OpenTables(plan)));

            PreparedTable Prepare()
            {
                wasPrepared = true;
                var table = PreparedTable.Prepare(plan, job.OpenTables(plan), group);
                stops = stopsEncoding;
                return table;
            }

            // Each file of the folder is one batch.
            void CountBatch(long rowsOfPass)
            {
                if (stops) throw new OperationCanceledException();
                Interlocked.Add(ref rowsRead, Math.Min(rowsOfPass, RowsPerFile));
            }
        }
    }

    private sealed record Outcome(bool WasPrepared, long RowsRead, string Content);
}
