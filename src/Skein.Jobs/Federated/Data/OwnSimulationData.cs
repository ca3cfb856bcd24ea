using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Plan;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;
using Skein.Federated.Simulation;
using Skein.Jobs.Federated.Scoring;

namespace Skein.Jobs.Federated.Data;

/// <summary>
/// A user's table or images, split across simulated clients. The preprocessing comes from the clients' column statistics.
/// </summary>
internal sealed class OwnSimulationData(SchemaFederation task, SiteSplit sides, IReadOnlyList<string>? names) : SimulationData(task)
{
    private readonly SchemaFederation task = task;
    private readonly Selection train = sides.Train;
    private readonly SiteSplit sides = sides;
    private DifferentialPrivacy? privacy;

    public override bool HasPrivateTestRows => task.Privacy is not null && !HasTestData;

    protected override bool HasTestData => sides.Test!.Samples != train.Samples;

    protected override SplitLeak? Leak => sides.Leak;

    /// <summary>The class of each training row, if the partition follows the classes; otherwise null.</summary>
    private double[]? PartitionClasses { get; init; }

    /// <summary>Reads the data, holds out the validation and test samples, and splits the others.</summary>
    /// <exception cref="UsageException">The data is bad, or cannot be split as asked.</exception>
    public static OwnSimulationData Read(SimulationJob job, SchemaFederation task, ClientSplit split)
    {
        var lottery = PrivateClients.Of(job, task, split);
        var sides = SiteSplit.Read(job, task, split.Column);
        // A detector without test data is scored on the rows of its threshold.
        if (sides.Test is null) sides = sides with { Validation = null, Test = sides.Validation };
        PartySamples all = sides.Train.Samples;
        RowGroups groups = task.CountsGroups ? RowGroups.Of(sides) : RowGroups.None;
        if (all.Rows is { } table) EmptyCells.Check(table, task.NeverEmpty);
        if (task.Privacy == PrivacyScope.Samples) RowGroups.ReportUnit(task, all);
        if (split.Column is null)
        {
            bool areClasses = task.Classifies;
            long[] classes = Array.ConvertAll(sides.Train.Rows, row => areClasses ? (long)all.Targets[row] : 0);
            int[]? ofSamples = task.CountsGroups ? RowGroups.Number(sides.Train) : null;
            IReadOnlyList<IReadOnlyList<int>> clients = sides.Train.Expand(lottery is null
                ? ClientGroups.Divide(split, classes, areClasses, ofSamples)
                : lottery.Deal(sides.Train, areClasses ? task.Schema.Target.Values.Count : 0, ofSamples));
            double[]? followed = split.FollowsClasses ? [.. classes] : null;
            return new(task, sides, null) { Clients = clients, TestClients = null, Groups = groups, PartitionClasses = followed };
        }

        string[] names = [.. sides.Train.BySource().Select(static source => source.Key).Order(StringComparer.Ordinal)];
        if (task.Privacy is not null) names = PrivateClients.ListNames(job, split.Column, sides.Train, names);
        if (new Selection(all).BySource().Select(static source => source.Key).Except(names).ToArray() is [var first, ..] untrained)
        {
            NoticeLog.Raise(NoticeCode.HeldOutRows,
                $"{Plural.Count(untrained.Length, "value")} of '{split.Column}', such as '{first}', "
                + $"{Plural.Choose(untrained.Length, "is not a client", "are not clients")}, because all such rows are held out");
        }

        return new(task, sides, names)
        {
            Clients = ByClient(sides.Train)!,
            ValidationClients = ByClient(sides.Validation),
            TestClients = ByClient(sides.Test),
            Groups = groups,
        };

        int[][]? ByClient(Selection? side) => side?.Samples.Rows!.Sources is not null && side.BySource() is var places
            ? Array.ConvertAll(names, name => places[name].ToArray())
            : null;
    }

    public override void Prepare(DifferentialPrivacy? privacy, bool secureAggregation)
    {
        if (Groups.Train is { } groups) ClientGroups.CheckOverlap(Clients, groups, task.Privacy);
        PooledStatistics? statistics = task.Plan is not { } plan ? null : Usage.Of(() => SimulatedStatistics.Compute(
            plan, [.. Clients.Select(ColumnsOf)], privacy, secureAggregation));
        this.privacy = privacy;
        Agreed = Usage.Of(() => task.Agree(statistics));
        Agreed = train.Samples.Adapt(Agreed);
        task.Adopt(Agreed, sides.OwnTarget);
        Samples = new(train.Encode(Agreed), sides.Test!.Encode(Agreed));
        (Validation, TestBlocks) = (sides.Validation?.Encode(Agreed), sides.TestBlocks);
        if (task.Refits) PrepareRefit(sides.All);

        LocalColumns ColumnsOf(IReadOnlyList<int> own)
        {
            if (own.Count == 0) return LocalColumns.CreateEmpty();
            int[] rows = [.. own.Select(place => train.Rows[place])];
            return Groups.Train is null
                ? ColumnPooling.ColumnsOf(task.Schema, train.Samples.Rows!, rows)
                : GroupColumns.Of(task.Schema, train.Samples.Rows!, rows, hasNoise: privacy is not null);
        }
    }

    public override HeldOutOwners AssignHeldOutRows()
    {
        int unnamed = sides.Test!.Rows.Length - (TestClients?.Sum(static rows => rows.Count) ?? 0);
        if (unnamed > 0)
        {
            string shares = PartitionClasses is null ? "sizes" : "shares of each class, so the score holds only for clients with that mix";
            NoticeLog.Raise(NoticeCode.ScoreCaveat,
                $"dividing {Plural.Count(unnamed, "test sample")} without a client among the personal models, by the clients' {shares}");
        }

        return new(
            sides.Validation is null ? null : HeldOutOwners.Assign(sides.Validation, ValidationClients, Clients, PartitionClasses),
            HeldOutOwners.Assign(sides.Test, TestClients, Clients, PartitionClasses));
    }

    public override Task<TrainSummary> CompareAsync(TrainSummary summary, nn.Module<Tensor, Tensor> model, CancellationToken stopping) =>
        ClientComparisons.AddAsync(summary, task, this, Agreed!, model, stopping);

    protected override TrainSummary AddMetrics(TrainSummary summary, nn.Module<Tensor, Tensor> model)
    {
        if (names is not null) summary = summary with { ClientNames = summary.ClientIds?.Select(id => names[id]).ToArray() ?? names };
        if (HeadScoring is not null)
        {
            (summary, Agreed) = HeadScoring.Pool(summary);
            return summary;
        }

        // Without validation rows, as under differential privacy, a detector's threshold comes from the test rows.
        SiteRows rows = task.Calibration is null || Validation is not null
            ? Rows
            : Rows with { Validation = Samples.Test, Groups = Groups with { Validation = Groups.Test } };
        SiteScoring scoring = task.CreateScoring(Agreed);
        if (privacy is null || task.Calibration is not null)
        {
            long[] calibration = scoring.SumCalibration(model, rows);
            scoring.ReportFewGroups(calibration);
            Agreed = scoring.DescribeFrom(calibration);
        }
        else if (privacy.ScoreNoise is not null)
        {
            double[] settings = new CompactScoring(task, Agreed!).Simulate(model, rows, Clients, privacy);
            if (settings is []) RoundNotices.DrownedThreshold();
            Agreed = scoring.Describe(settings);
        }

        if (HasPrivateTestRows) return summary with { DecisionThreshold = Agreed!.ReadTarget().Threshold };
        TaskScore score = task.Score(Agreed!, model, rows with { SeenTests = sides.SeenTests });
        summary = summary.With(score);

        // The rounds have measured the loss of the network's own logits.
        if (Agreed!.ReadTarget().Calibration is not null)
        {
            summary = summary with { TestLoss = new PooledScoring(task, Agreed).Predict(model, Samples.Test, static (_, _, _) => { }) };
        }

        return privacy is not null ? summary with { BaselineMetrics = null, Verdict = null } : summary;
    }

    // A client keeps its training rows. A held-out row goes to the client that it names, or else to each in turn, with its group.
    private void PrepareRefit(Selection all)
    {
        ILookup<int, int> trained = Clients.SelectMany((own, client) => own.Select(place => (Row: train.Rows[place], Client: client)))
            .ToLookup(static one => one.Row, static one => one.Client);
        Dictionary<string, int>? named = names?.Index().ToDictionary(static one => one.Item, static one => one.Index);
        List<int>[] clients = [.. Clients.Select(static _ => new List<int>())];
        foreach ((int place, int row) in all.Rows.Index())
        {
            int inTurn = (Groups.All?[place] ?? place) % clients.Length;
            int receiver = named?.GetValueOrDefault(all.Samples.Rows!.Sources!.Texts[row]!, inTurn) ?? inTurn;
            foreach (int client in trained[row].DefaultIfEmpty(receiver)) clients[client].Add(place);
        }

        All = all.Encode(Agreed!);
        RefitClients = clients;
    }
}
