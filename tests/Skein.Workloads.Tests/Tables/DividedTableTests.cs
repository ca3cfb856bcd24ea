using System.Numerics;
using Skein.Collectives;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Strategies;
using Skein.Workloads.Recovery;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

/// <summary>A table that counts as large, and is sorted by time and target, compared with the same table in one process.</summary>
[Trait("Tier", "Full")]
public sealed class DividedTableTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-divided-").FullName;
    private readonly TaskOptions job;
    private int preparations;

    public DividedTableTests() => job = new() { Data = Write("train.csv", 1500), Target = "rare", Ignore = ["site"], MaxSmallRows = 100 };

    private string Cache => Path.Combine(folder, "cache");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Platform", "Linux")]
    public void A_job_keeps_the_cache_entry_that_another_job_has_finished_meanwhile()
    {
        var streaming = new TableStreaming { MemoryBytes = 0, Cache = new(Cache), Identify = static () => "" };
        FileStream? entry = null;

        long[] counts = ThreadGroup.Run(2, group =>
        {
            EncodedTable table = EncodedTable.Open(() => Prepare(group), streaming with { Group = group });
            using TrainingData data = table.Load(CancellationToken.None);
            return (long)data.Train.Count;
        });

        using TrainingData whole = Load(job, new());
        Assert.All(counts, rows => Assert.Equal(whole.Train.Count, rows));
        // An open file whose name was given to another one is listed as deleted.
        using (entry) Assert.Equal(entry!.Name, new FileInfo($"/proc/self/fd/{entry.SafeFileHandle.DangerousGetHandle()}").LinkTarget);

        // Both ranks have missed the entry by now.
        PreparedTable Prepare(ReadingGroup group)
        {
            if (group.Rank == 0)
            {
                Load(job, streaming).Dispose();
                entry = File.OpenRead(Assert.Single(Directory.GetFiles(Cache)));
            }

            TablePlan plan = job.PlanTable();
            return PreparedTable.Prepare(plan, job.OpenTables(plan), job.Group);
        }
    }

    [Theory]
    [InlineData(true, 1 << 30, 0)]
    [InlineData(true, 0, 3)]
    [InlineData(false, 1 << 30, 0)]
    [InlineData(false, 0, 1)]
    public void Each_rank_holds_an_equal_range_of_every_split_or_else_all_rows(bool divides, long memory, int files)
    {
        TaskOptions options = job with { TimeColumn = "time", TestData = Write("test.csv", 2) };
        using TrainingData whole = Load(options, new());
        var streaming = new TableStreaming { MayDivide = divides, MemoryBytes = memory, Cache = new(Cache), Identify = static () => "" };

        // One rank without room is enough for all to use the cache, where the second run finds its rows.
        ThreadGroup.Run(3, group => Check(group, streaming with { MemoryBytes = group.Rank == 2 ? 1 << 30 : memory }));
        ThreadGroup.Run(3, group => Check(group, streaming));

        Assert.Equal(files, Directory.Exists(Cache) ? Directory.GetFiles(Cache).Length : 0);
        Assert.Equal(files > 0 ? 4 : 7, preparations);

        bool Check(ReadingGroup group, TableStreaming own)
        {
            using TrainingData data = Load(options with { Group = group }, own with { Group = group });
            // As stored checkpoints have it.
            Assert.Equal(
                ValuesOf(whole.Train, whole.Train.Owned).Select(BitConverter.SingleToUInt32Bits).Aggregate(0u, BitOperations.Crc32C),
                data.Train.Checksum);
            foreach ((int split, var (all, rows)) in SplitsOf(whole).Zip(SplitsOf(data)).Index())
            {
                (int first, int end) = divides ? (all.Count * group.Rank / 3, all.Count * (group.Rank + 1) / 3) : (0, all.Count);
                Assert.Equal((all.Count, (first, end - first)), (rows.Count, rows.Owned));
                Assert.Equal(whole.Split!.Of((RowRole)split).Times?[first..end], data.Split!.Of((RowRole)split).Times);
                if (end > first) Assert.Equal(ValuesOf(all, rows.Owned), ValuesOf(rows, rows.Owned));
            }

            if (divides) Assert.Throws<InvalidOperationException>(() => data.Train.Gather([0, data.Train.Count - 1], CPU));
            return true;
        }
    }

    [Fact]
    [Trait("Duration", "Long")]
    public void Rows_that_take_several_rounds_arrive_in_order()
    {
        // Three copies of 2 million values from each rank.
        var random = new Random(0);
        Table table = Table.FromColumns([.. Enumerable.Range(0, 60).Select(column =>
            Column.FromNumbers($"c{column}", [.. Enumerable.Range(0, 100_000).Select(_ => (double)random.Next(30))]))]);
        uint[][] sums = ThreadGroup.Run(3, group =>
        {
            var prepared = PreparedTable.Prepare(new(new("c0")) { MaxSmallRows = 100 }, new(table), group);
            using TrainingData data = EncodedTable.Open(() => prepared, new() { Group = group, MemoryBytes = 1 << 30 })
                .Load(CancellationToken.None);
            IEnumerable<uint> bits = ValuesOf(data.Train, (0, 80_000)).Select(BitConverter.SingleToUInt32Bits);
            return new[] { data.Train.Checksum!.Value, bits.Aggregate(0u, BitOperations.Crc32C) };
        });

        Assert.Single(sums.SelectMany(static pair => pair).Distinct());
    }

    // A batch of 2 leaves a rank without samples, and so do the 2 test rows.
    [Theory]
    [InlineData(false, 48, 1)]
    [InlineData(false, 2, 2)]
    [InlineData(true, 7, 3)]
    [InlineData(true, 2, 1)]
    public void Training_and_evaluation_match_one_process(bool isSharded, int batch, int accumulation)
    {
        TaskOptions options = job with { TestData = Write("test.csv", 2), ValidationSplit = 0.02 };
        double[] alone = Train(null);

        Ranks.Run(3, TransportKind.InProcess, group => Assert.Equal(alone, Train(group), Close(1e-4)));

        double[] Train(ProcessGroup? group)
        {
            using TaskData data = Prepare(options with { Group = SharedReading.Of(group) });
            using nn.Module<Tensor, Tensor> model = ModelOf(data);
            using Strategy strategy =
                group is null ? new SingleProcess() : isSharded ? new ShardedDataParallel(group) : new DataParallel(group);
            List<double> losses = [];
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.05), data.Network!.Objective)
            {
                Strategy = strategy,
                BatchSize = batch,
                GradientAccumulation = accumulation,
                MaxSteps = 35,
                StepCompleted = step => losses.Add(step.Loss),
            };
            Wait(trainer.FitAsync(data.Splits!.Train, 2, CancellationToken.None));
            losses.AddRange(SplitsOf(data.Splits)[1..].Select(rows => Wait(trainer.EvaluateAsync(rows, CancellationToken.None)).Loss));
            return [.. losses];
        }
    }

    [Theory]
    [InlineData(false, 1 << 30)]
    [InlineData(true, 0)]
    public void Rows_follow_the_batch_shares_and_the_losses_match_one_process(bool isSharded, long memory)
    {
        TimedChoice[] choices =
            [new(5, "batch_shares", "6,24,18"), new(15, "batch_shares", "12,6,30"), new(30, "batch_shares", "16,16,16")];
        var streaming = new TableStreaming { MayDivide = true, MemoryBytes = memory, Cache = new(Cache) };
        var samples = new double[3][];
        double[] alone = Train(null);

        Ranks.Run(3, TransportKind.InProcess, group => Assert.Equal(alone, Train(group), Close(1e-4)));

        Assert.Equal([6, 24, 18], samples.Select(static rank => rank[5..15].Average()), static (a, b) => Math.Abs(a - b) < 2);
        Assert.Equal([12, 6, 30], samples.Select(static rank => rank[15..24].Average()), static (a, b) => Math.Abs(a - b) < 2);

        double[] Train(ProcessGroup? group)
        {
            ReadingGroup peers = SharedReading.Of(group);
            // The order of rules 5 spreads a batch evenly only over more rows than its 4,096 strata.
            using TrainingData data = Load(job with { Group = peers, DataRules = 4 }, streaming with { Group = peers });
            using nn.Module<Tensor, Tensor> model = nn.Linear(ValuesOf(data.Train, (data.Train.Owned.First, 1)).Length - 1, 2);
            using (no_grad()) model.parameters().ToList().ForEach(static values => values.zero_());
            using Strategy strategy = group is null ? new SingleProcess() : CreateStrategy(group);
            strategy.Choices.Replay(choices);
            using var loans = new RowLoans(data.Train, peers, Cache);
            List<StepInfo> steps = [];
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.05), ComputeLoss)
            {
                Strategy = strategy,
                BatchSize = 48,
                GradientAccumulation = 2,
                MaxSteps = 35,
                MoveRows = loans.Move,
                StepCompleted = steps.Add,
            };
            Wait(trainer.FitAsync(data.Train, 2, CancellationToken.None));
            samples[strategy.Rank] = [.. steps.Select(static step => (double)step.OwnSamples)];
            return [.. steps.Select(static step => (double)step.Loss)];
        }

        static Tensor ComputeLoss(Tensor output, Tensor labels) => nn.functional.cross_entropy(output, labels);

        Strategy CreateStrategy(ProcessGroup group) => isSharded ? new ShardedDataParallel(group) : new DataParallel(group);
    }

    [Fact]
    public void No_row_moves_if_one_rank_cannot_store_them()
    {
        Assert.All(ThreadGroup.Run(2, Move), Assert.Null);

        object? Move(ReadingGroup peers)
        {
            using TrainingData data = Load(job with { Group = peers }, new() { MayDivide = true, Group = peers });
            // A file is no folder.
            using var loans = new RowLoans(data.Train, peers, job.Data);
            return loans.Move(BatchPartition.CreateEqual(4, 2, 1).Parse("1,3"));
        }
    }

    [Theory]
    [InlineData("rare", "site", null)]
    [InlineData("amount", null, "time")]
    public void Scores_and_records_match_one_process(string target, string? groups, string? time)
    {
        TaskOptions options = job with { Target = target, GroupColumn = groups, TimeColumn = time };
        (double[] figures, long[] record) = Score(ReadingGroup.Alone);

        Assert.All(ThreadGroup.Run(4, Score), merged =>
        {
            Assert.Equal(figures, merged.Figures, Close(1e-5));
            Assert.Equal(record, merged.Record);
        });

        (double[] Figures, long[] Record) Score(ReadingGroup peers)
        {
            using TaskData data = Prepare(options with { Group = peers });
            using nn.Module<Tensor, Tensor> model = ModelOf(data);
            data.CheckSame(peers);
            var context = new ScoreContext(data, data.Describe("mlp"), model, peers);
            TaskScore score = data.Task.Score(context with { Description = data.Task.Calibrate(context) });
            (TrainedSamples trained, FoldResult fold) = (data.Record(peers)!, FoldResult.Of(context, 0, null, interval: 3));
            Assert.InRange(fold.Rows, score.Rows / 5, score.Rows / 2);
            return (
                [
                    .. score.Metrics.Values, .. score.BaselineMetrics!.Values, .. score.Intervals!.Values.SelectMany(static ends => ends),
                    .. score.Importance!.Columns.Select(static column => column.Importance),
                    .. new OutOfFold("", [fold]).Measure(data.Splits!.Target!).Metrics().Values,
                ],
                [score.Rows, .. trained.Hashes, .. trained.Groups ?? [], .. fold.Truth, .. fold.Blocks!]);
        }
    }

    [Fact]
    public void Curve_with_more_scores_than_it_keeps_merges_to_that_of_one_process()
    {
        var random = new Random(2);
        float[] scores = [.. Enumerable.Range(0, 9000).Select(_ => random.NextSingle()).Order()];

        Assert.All(ThreadGroup.Run(5, Merged), points => Assert.Equal(CurveOf(scores).Points(), points));

        CurvePoint[] Merged(ReadingGroup peers)
        {
            int[] cuts = [0, 0, 10, 900, 3000, 9000];
            ScoreCurve curve = CurveOf(scores[cuts[peers.Rank]..cuts[peers.Rank + 1]]);
            curve.Merge(peers);
            return [.. curve.Points()];
        }

        static ScoreCurve CurveOf(float[] own)
        {
            var curve = new ScoreCurve(1024);
            foreach (float score in own) curve.Add(score, score * 1000 % 1 < score, 1);
            return curve;
        }
    }

    private static T Wait<T>(Task<T> task) => task.GetAwaiter().GetResult();

    private static Func<double, double, bool> Close(double share) => (a, b) => Math.Abs(a - b) <= share * Math.Max(0.01, Math.Abs(a));

    private static Dataset<(Tensor Features, Tensor Labels)>[] SplitsOf(TrainingData data) =>
        [data.Train, data.Validation!.Data, data.Test];

    private static float[] ValuesOf(Dataset<(Tensor Features, Tensor Labels)> rows, (int First, int Count) range)
    {
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = rows.Gather([.. Enumerable.Range(range.First, range.Count)], CPU);
        return cat([labels.to(float32).unsqueeze(1), features], 1).data<float>().ToArray();
    }

    private static TaskData Prepare(TaskOptions options)
    {
        TaskData data = new TableNetworkTask().Prepare(options);
        data.LoadAsync(CancellationToken.None).AsTask().GetAwaiter().GetResult();
        Assert.Equal(options.Group.Size, data.Splits!.Train.RowPartition?.Ranks ?? 1);
        return data;
    }

    // Not from LibTorch's generator, which other tests share.
    private static nn.Module<Tensor, Tensor> ModelOf(TaskData data)
    {
        nn.Module<Tensor, Tensor> model = data.CreateModel("mlp");
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        foreach (Tensor values in model.parameters()) values.copy_(arange(values.numel()).square().sin().view(values.shape) / 8);
        return model;
    }

    private TrainingData Load(TaskOptions options, TableStreaming streaming) => EncodedTable.Open(
        () =>
        {
            Interlocked.Increment(ref preparations);
            TablePlan plan = options.PlanTable();
            return PreparedTable.Prepare(plan, options.OpenTables(plan), options.Group);
        },
        streaming).Load(CancellationToken.None);

    private string Write(string name, int rows)
    {
        var random = new Random(rows);
        string path = Path.Combine(folder, name);
        File.WriteAllLines(path, Enumerable.Range(0, rows).Select(row => FormattableString.Invariant(
                $"{row / 3}.5,s{row % 130},{random.NextDouble()},{row + (500 * random.NextDouble())},{row < 0.1 * rows}"))
            .Prepend("time,site,x,amount,rare"));
        return path;
    }
}
