using System.Security.Cryptography;
using System.Text.Json;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Tests;
using Skein.Training.Data;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

/// <summary>Counts the work for a streamed table after hosts were replaced, and compares the rows with those of a cold start.</summary>
[Trait("Tier", "Full")]
public sealed class RowRepairTests : IDisposable
{
    private const int Files = 20, RowsPerFile = 100;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-repair-").FullName;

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

    private Outcome Open(string hosts, bool divides = true)
    {
        bool wasPrepared = false;
        long rowsRead = 0;
        string[] contents = ThreadGroup.Run(hosts.Length, OpenPart);
        return new(wasPrepared, rowsRead, string.Join('\n', contents));

        string OpenPart(ReadingGroup group)
        {
            var job = new TaskOptions { Data = Path.Combine(folder, "data"), Target = "y", GroupColumn = "site", MostSmallRows = 100 };
            // A repair reads each file by itself, in one batch, so the counts add up.
            job = job with { Group = group, Progress = rows => Interlocked.Add(ref rowsRead, rows) };
            TablePlan plan = job.PlanTable();
            var streaming = new TableStreaming
            {
                Group = group,
                LocalWorkers = hosts.Count(host => host == hosts[group.Rank]),
                MayDivide = divides,
                MemoryBytes = 0,
                Cache = new(Path.Combine(folder, $"{hosts[group.Rank]}")),
                Identify = static () => "",
            };
            return Describe(EncodedTable.Open(Prepare, streaming, () => job.OpenTables(plan)));

            PreparedTable Prepare()
            {
                wasPrepared = true;
                return PreparedTable.Prepare(plan, job.OpenTables(plan), group);
            }
        }
    }

    private sealed record Outcome(bool WasPrepared, long RowsRead, string Content);
}
