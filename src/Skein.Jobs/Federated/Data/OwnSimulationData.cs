using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Federated.Privacy;
using Skein.Federated.Statistics;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>
/// A user's table or images, split across simulated clients. The preprocessing comes from the clients' column statistics.
/// </summary>
internal sealed class OwnSimulationData(SchemaTask task, Selection train, Selection test, IReadOnlyList<string>? names)
    : SimulationData(task)
{
    private readonly SchemaTask task = task;
    private bool isPrivate;

    /// <summary>The rows that set a detector's threshold; null if the test rows do.</summary>
    private Selection? ThresholdRows { get; init; }

    /// <summary>Reads the data, holds out the test samples, and splits the others.</summary>
    /// <exception cref="UsageException">The data is bad, or cannot be split as asked.</exception>
    public static OwnSimulationData Read(SimulationJob job, SchemaTask task, ClientSplit split)
    {
        var files = OwnFiles.Find(job.Data!, job.TestData);
        if (files.Test is null && job.Privacy.Scope is not null)
        {
            throw new UsageException("epsilon does not cover results on rows held out from private data: pass public data as --test-data");
        }

        PartySamples all = task.Read(files.Train, job.TableOptions, split.Column);
        (Selection train, Selection test) = files.Test is null || job.ValidationSplit is not null
            ? SelectSides(all, task.Schema.ToTarget().Width, job)
            : (new Selection(all), new Selection(task.Read(files.Test, job.TableOptions)));
        // Test data may hold anomalies, but under differential privacy no other rows are public.
        Selection? calibration = null;
        if (task.Calibration is not null && test.Samples != all && job.Privacy.Scope is null)
        {
            (train, calibration) = SelectSides(all, classes: 1, job);
        }

        // A count of private rows would be outside the guarantee.
        if (job.Privacy.Scope is null) WarnOfDuplicates(train, test);
        if (split.Column is null)
        {
            bool areClasses = task.Schema.ToTarget().IsClassification;
            long[] classes = Array.ConvertAll(train.Rows, row => areClasses ? (long)all.Targets[row] : 0);
            return new(task, train, test, null)
            {
                Clients = split.Divide(classes, areClasses),
                TestClients = null,
                ThresholdRows = calibration,
            };
        }

        ILookup<string, int> trained = train.BySource();
        string[] names = [.. trained.Select(static source => source.Key).Order(StringComparer.Ordinal)];
        ILookup<string, int>? tested = test.Samples.Rows!.Sources is null ? null : test.BySource();
        return new(task, train, test, names)
        {
            Clients = [.. names.Select(name => trained[name].ToArray())],
            TestClients = tested is null ? null : [.. names.Select(name => tested[name].ToArray())],
            ThresholdRows = calibration,
        };
    }

    public override void Prepare(DifferentialPrivacy? privacy, bool secureAggregation)
    {
        PooledStatistics? statistics = task.Plan is not { } plan ? null : Usage.Of(() => SimulatedStatistics.Compute(
            plan, [.. Clients.Select(ColumnsOf)], privacy, secureAggregation));
        (Agreed, isPrivate) = (Usage.Of(() => task.Agree(statistics)), privacy is not null);
        Samples = Usage.OfData(
            () => new WorkloadData(train.Samples.Encode(Agreed, train.Rows), test.Samples.Encode(Agreed, test.Rows)));

        LocalColumns ColumnsOf(IReadOnlyList<int> own) =>
            ColumnPooling.ColumnsOf(task.Schema, train.Samples.Rows!, [.. own.Select(place => train.Rows[place])]);
    }

    public override TrainSummary AddMetrics(TrainSummary summary, nn.Module<Tensor, Tensor> model)
    {
        summary = summary with { ClientNames = names is null ? null : summary.ClientIds?.Select(client => names[client]).ToArray() };
        if (task.Calibration is { } calibration)
        {
            using InMemoryDataset? own = ThresholdRows?.Samples.Encode(Agreed!, ThresholdRows.Rows);
            Agreed = calibration.Apply(Agreed!, [calibration.Count(model, own ?? Samples.Test)], false);
            return summary.With(task.Score(Agreed, model, new(Samples.Train, Samples.Test) { Validation = new(own ?? Samples.Test) }));
        }

        Target target = Agreed!.ReadTarget();
        if (target.IsClassification && !isPrivate)
        {
            var shares = new double[target.Width];
            foreach (int row in train.Rows) shares[(int)train.Samples.Targets[row]] += 1.0 / train.Rows.Length;
            target = target with { Shares = shares };
        }

        summary = summary.With(task.Score(Agreed, model, new(Samples.Train, Samples.Test) { Target = target }));
        return isPrivate ? summary with { BaselineMetrics = null } : summary;
    }

    private static void WarnOfDuplicates(Selection train, Selection test)
    {
        if ((train.Samples.Rows, test.Samples.Rows) is not ({ } trained, { } tested)) return;
        // With fewer possible rows than actual ones, new data has duplicates too.
        double combinations = trained.Inputs.Aggregate(
            1.0, (product, column) => product * train.Rows.DistinctBy(row => RowScan.HashOf(column, row)).Count());
        if (combinations <= train.Rows.Length) return;
        HashSet<ulong> seen = [.. train.Rows.Select(row => RowScan.PrintOf(trained.Inputs, row))];
        int repeated = test.Rows.Count(row => seen.Contains(RowScan.PrintOf(tested.Inputs, row)));
        if (repeated == 0) return;
        NoticeLog.Raise(NoticeCode.DuplicateLeakage,
            $"{repeated:N0} of the {test.Rows.Length:N0} test rows duplicate a client's row, which flatters the test metrics: "
            + "pass --test-data with other rows, outside the training folder");
    }

    private static (Selection Train, Selection Test) SelectSides(PartySamples all, int classes, SimulationJob job)
    {
        HoldOut holdOut = Usage.Of(() => HoldOut.Of(job.ValidationSplit, job.Seed));
        (int[] kept, int[] heldOut) = holdOut.Stratified(all.All, row => all.Targets[row], classes);
        return heldOut.Length > 0
            ? (new Selection(all, kept), new Selection(all, heldOut))
            : throw new UsageException("the data has too few samples to hold any out: add more, or pass --test-data");
    }
}

/// <summary>Some of a party's samples, in a given order.</summary>
internal sealed record Selection(PartySamples Samples, int[] Rows)
{
    public Selection(PartySamples samples)
        : this(samples, samples.All)
    {
    }

    /// <summary>Returns the places in <see cref="Rows"/> by the client that each sample names.</summary>
    public ILookup<string, int> BySource() =>
        Rows.Index().ToLookup(row => Samples.Rows!.Sources!.Texts[row.Item]!, static row => row.Index);
}
