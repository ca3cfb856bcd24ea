using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Migrations;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Driver;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Migrations;
using Skein.Training.Data;

namespace Skein.Jobs.Federated.Data;

/// <summary>The samples of a site, or of a whole simulation, divided by the splitter of <c>skein train</c>.</summary>
/// <param name="Train">The training samples.</param>
/// <param name="Validation">The samples that choose the best round and the threshold; null for none.</param>
/// <param name="Test">The samples of the reported metrics; null for none.</param>
internal sealed record SiteSplit(Selection Train, Selection? Validation, Selection? Test)
{
    // A tenth of fewer training rows would choose a round by chance. A site's validation rows count together with the other sites'.
    private const int FewestInSimulation = 100, FewestAtSite = 20;
    private const uint ThresholdRowsOneIn = 4;
    private const string UnderPrivacy = "under differential privacy";
    private const string UnderSamplePrivacy = "under the privacy of samples or a device's own budget";

    /// <summary>The <see cref="RowKeys.Blocks"/> of the test samples.</summary>
    public byte[]? TestBlocks { get; init; }

    /// <summary>The <see cref="RowKeys.Seen"/> of separate test samples. It never leaves the site.</summary>
    public bool[]? SeenTests { get; private init; }

    /// <summary>The found leak that has chosen the held-out rows; null for none.</summary>
    public SplitLeak? Leak { get; private init; }

    /// <summary>The target with the limits of its extreme values in these samples; null if they were not checked.</summary>
    public Target? OwnTarget { get; private init; }

    /// <summary>The samples of <c>--refit</c>: all but those of separate test data.</summary>
    public Selection All => Test is null || Test.Samples == Train.Samples
        ? new(Train.Samples)
        : new(Train.Samples, [.. Train.Rows, .. Validation?.Rows ?? []]);

    /// <summary>Splits a simulation's data before the clients get it, so that nothing is on both sides at two clients either.</summary>
    /// <exception cref="UsageException">The data is bad, or too small.</exception>
    public static SiteSplit Read(SimulationJob job, SchemaFederation task, string? sourceColumn)
    {
        var files = OwnFiles.Find(job.Data!, job.TestData);
        bool hasPersonalModels = Usage.Of(() => job.CreateAlgorithm(clients: 1)).Personalization is not null;

        // The comparison is outside the guarantee anyway. A detector's threshold and a personal model's score would be published.
        bool mayHoldOut = job is { Compare: true, TimeColumn: null } && task.Schema.HasTarget && !hasPersonalModels;
        if (files.Test is null && task.Privacy is not null && !mayHoldOut) throw RefusePrivateScore();

        TablePlan asked = PlanSplit(task, job.GroupColumn, job.TimeColumn, job.Seed) with { ValidationSplit = job.ValidationSplit };
        ColumnRoles? roles = task.Rules.CountsGroupsOfCategories || task.Schema.Image is not null ? asked.Roles : null;
        if (job is { ValidationSplit: not null, TestData: null } && !task.Rules.SharesHoldOut) files = files with { Test = null };

        // The file holds the rows of all clients, so even the privacy of a whole client needs them read one by one.
        TableOptions reading = task.Privacy is null ? job.TableOptions : job.TableOptions.IsolateRows();
        var sources = new SiteSources(task, files, reading, task.Rules)
        {
            SourceColumn = sourceColumn,
            TestSourceColumn = hasPersonalModels ? sourceColumn : null,
            Share = job.ValidationSplit,
            WithoutRounds = task.Privacy is null ? null : UnderPrivacy,
            MayScoreValidation = task.Privacy is null,
        };
        SiteSplit whole = sources.Read(roles);
        if (task.Privacy is not null)
        {
            // A test split without labels has been left out.
            bool holdsOut = whole.Test is null && mayHoldOut;
            SiteSplit? tested = holdsOut ? HashedTestRows.Divide(task, whole) : whole;
            if (tested?.Test is null) throw RefusePrivateScore();
            whole.NoteUnusedColumns(task, asked, UnderPrivacy);
            return holdsOut ? tested : whole.AuditTestData(asked);
        }

        if (!task.Rules.SplitsSitesLikeTraining) whole.NoteUnusedColumns(task, asked, "under this run's data rules");
        int fewestToValidate = task.Rules.SplitsSitesLikeTraining ? FewestInSimulation : int.MaxValue;
        SiteSplit split = whole.Divide(task, asked, fewestToValidate, task.ActsOnLeaks);
        return (split.Test ?? split.Validation) is not null
            ? split
            : throw new UsageException("the data has too few samples to hold any out: add more, or pass --test-data");
    }

    /// <summary>Splits a device's data. Its notices stay on the device.</summary>
    /// <remarks>A coordinator publishes no rules for the split, so a site keeps the last two arguments in its history.</remarks>
    /// <exception cref="UsageException">The data is bad, or cannot be split as asked.</exception>
    public static SiteSplit Read(
        DeviceJob job, SchemaFederation task, OwnFiles files, DataRuleSet? ownRules = null, bool actsOnLeaks = false)
    {
        TablePlan asked = PlanSplit(task, job.GroupColumn, job.TimeColumn, job.Seed) with
        {
            ValidationSplit = task.Schema.HasTarget ? null : 1.0 / ThresholdRowsOneIn,
        };
        if (ownRules is not null && task.Rules.SharesHoldOut) asked = asked with { Rules = ownRules };

        // One more row can move others across the split, which the accounting for samples does not allow.
        bool protectsSamples = ProtectsSamples(job, task);
        string? privacy = task.Privacy is null ? null : UnderPrivacy;
        TableOptions reading = protectsSamples ? job.TableOptions.IsolateRows() : job.TableOptions;
        var sources = new SiteSources(task, files, reading, asked.Rules)
        {
            WithoutRounds = protectsSamples ? UnderSamplePrivacy : privacy,
        };
        SiteSplit whole = sources.Read(asked.Roles.Ignore(job.Ignore));
        if (protectsSamples) RowGroups.ReportUnit(task, whole.Train.Samples);
        if (!task.Rules.SplitsSitesLikeTraining) return Unchanged("in a federation that an earlier release began").AuditTestData(asked);
        if (protectsSamples) return Unchanged(UnderSamplePrivacy).AuditTestData(asked);

        // A private run sends no scores, so it holds rows out only for the site's own use.
        SiteSplit split = whole.Divide(task, asked, task.Privacy is null ? FewestAtSite : int.MaxValue, actsOnLeaks);
        if (!task.Schema.HasTarget) return split.Validation is null ? throw TooFew() : split;
        return task.Privacy is null || job.Compare || whole.Test is not null || NamesColumns(asked)
            ? split
            : whole with { OwnTarget = split.OwnTarget };

        SiteSplit Unchanged(string reason)
        {
            if (job.Compare && whole.Test is null && !HashedTestRows.SuitsComparison(job, task))
            {
                string withTime = asked.Roles.Time is null ? "" : ", because the rows have a --time-column";
                throw new UsageException($"{reason}, --compare needs --test-data{withTime}");
            }

            whole.NoteUnusedColumns(task, asked, reason);
            if (task.Schema.HasTarget) return whole;
            PartySamples all = whole.Train.Samples;
            Column[] cells = all.Rows!.Inputs;

            // Equal rows take turns, so a copy in one group must not use up the turn of another group's row.
            if (all.Rows.Groups is { } names && asked.Rules.CountsCopiesWithinGroups) cells = [.. cells, Column.FromTexts("group", names)];
            return HoldOut.Hashed(cells, ThresholdRowsOneIn) is ([_, ..] kept, [_, ..] heldOut)
                ? new(new(all, kept), new(all, heldOut), whole.Test)
                : throw TooFew();
        }

        UsageException TooFew() => new($"{files.Train} has too few rows to hold some out for the threshold: add rows");
    }

    /// <summary>Returns whether no sample may affect another. A device with a budget does not trust the announced unit.</summary>
    public static bool ProtectsSamples(DeviceJob job, SchemaFederation task) =>
        task.Privacy == PrivacyScope.Samples || job.Options.Policy is { MaximumEpsilon: not null } or { Scope: PrivacyScope.Samples };

    /// <summary>Reads a device's data without splitting it.</summary>
    /// <exception cref="UsageException">The data is bad.</exception>
    public static SiteSplit ReadWhole(DeviceJob job, SchemaFederation task, OwnFiles files)
    {
        ColumnRoles roles = PlanSplit(task, job.GroupColumn, time: null, job.Seed).Roles.Ignore(job.Ignore);
        return new SiteSources(task, files, job.TableOptions, task.Rules).Read(roles);
    }

    /// <summary>Returns the split in which some held-out samples train instead. Separate test data stays as it is.</summary>
    public SiteSplit MoveToTraining(Func<int, bool> moves)
    {
        Selection? ownTest = Test?.Samples == Train.Samples ? Test : null;
        int[] heldOut = [.. Validation?.Rows ?? [], .. ownTest?.Rows ?? []];
        HashSet<int> moved = [.. heldOut.Where(moves)];
        SiteSplit split = this with { Train = new(Train.Samples, [.. Train.Rows.Concat(moved).Order()]), Validation = Rest(Validation) };
        if (ownTest is null) return split;
        byte[]? blocks = TestBlocks?.Where((_, place) => !moved.Contains(ownTest.Rows[place])).ToArray();
        return split with { Test = Rest(ownTest), TestBlocks = blocks };

        Selection? Rest(Selection? side) => side?.Rows.Except(moved).ToArray() is [_, ..] rows ? new(Train.Samples, rows) : null;
    }

    private static TablePlan PlanSplit(SchemaFederation task, string? group, string? time, long seed)
    {
        var roles = new ColumnRoles(task.Schema.Target.Name)
        {
            Group = group ?? task.Options.GroupColumn,
            Time = time ?? task.Options.TimeColumn,
        };
        return new(roles) { Rules = task.Rules, Seed = seed };
    }

    private static UsageException RefusePrivateScore() =>
        new("epsilon does not cover results on rows held out from private data: pass public data as --test-data");

    private static bool NamesColumns(TablePlan asked) => (asked.Roles.Group ?? asked.Roles.Time) is not null;

    private void NoteUnusedColumns(SchemaFederation task, TablePlan asked, string reason)
    {
        // Groups that are counted still have a purpose.
        if (task.CountsGroups && asked.Roles.Group is { } column) RowGroups.ReportMissing(Train, column);
        bool hasUnusedGroups = asked.Roles.Group is not null && !task.CountsGroups;
        if (hasUnusedGroups) NoticeLog.Raise(NoticeCode.UnusedOption, $"--group-column and --time-column split no rows {reason}");
        else if (asked.Roles.Time is not null) NoticeLog.Raise(NoticeCode.UnusedOption, $"--time-column splits no rows {reason}");
    }

    /// <summary>Audits the test data of samples that were not divided.</summary>
    /// <remarks>
    /// The findings count private samples. They are safe because a private run publishes neither these notices nor the second score. It
    /// does publish the intervals, so their blocks follow from the test data alone.
    /// </remarks>
    private SiteSplit AuditTestData(TablePlan asked)
    {
        if (Test is null) return this;
        var request = new SplitRequest(Train.Samples.Images is null ? "row" : "image", [])
        {
            GroupColumn = Train.Samples.HasGroups ? asked.Roles.Group ?? Train.Samples.GroupColumn : null,
            Rules = asked.Rules,
        };
        bool[]? seen = Audit(Test, request).Keys?.Of(RowRole.Test).Seen;
        request.Notices.ForEach(NoticeLog.Raise);
        return this with { SeenTests = seen, TestBlocks = asked.Rules.SharesHoldOut ? Test.ListGroupBlocks() : null };
    }

    private SiteSplit DivideImages(TablePlan asked, int fewestToValidate)
    {
        var request = new SplitRequest("image", [])
        {
            Share = asked.ValidationSplit,
            Seed = asked.Seed,
            GroupColumn = asked.Roles.Group ?? Train.Samples.GroupColumn,
            Rules = asked.Rules,
        };
        SampleKeys keys = Train.CollectKeys();
        var holdOut = HoldOut.Of(request.Share, request.Seed, hasTestData: Test is not null);
        long trained = holdOut.Stratified(new RowKeys(keys.Labels).ClassRows()).TrainingRows;
        HeldOutShares shares = Test is null ? new(holdOut.Share, HoldOut.DefaultShare) : new(Test: null, holdOut.Share);
        if (Validation is not null || trained < fewestToValidate) shares = shares with { Validation = null };
        RowRole[] roles = Usage.OfData(() => request.Rules.SharesHoldOut
            ? Splitter.Assign(keys, shares, request, Validation?.CollectKeys())
            : ReleasedSiteSplit.Assign(keys, shares, request, Test?.CollectKeys()));

        var split = new SiteSplit(With(RowRole.Training)!, Validation ?? With(RowRole.Validation), Test ?? With(RowRole.Test));
        RowKeys? testKeys = split.Test is null ? null : split.Audit(split.Test, request).Keys?.Of(RowRole.Test);
        request.Notices.ForEach(NoticeLog.Raise);
        return split with { TestBlocks = testKeys?.Blocks(), SeenTests = Test is null ? null : testKeys?.Seen };

        Selection? With(RowRole role) =>
            Train.Rows.Where((_, at) => roles[at] == role).ToArray() is [_, ..] rows ? Train with { Rows = rows } : null;
    }

    private SplitAudit Audit(Selection test, SplitRequest request)
    {
        SampleKeys trained = Train.CollectKeys();
        SampleKeys validated = (Validation ?? Train with { Rows = [] }).CollectKeys();
        SampleKeys tested = test.CollectKeys() with { Name = "the test data" };
        if (test.Samples == Train.Samples) ImageGroups.WarnOfSubfolders(trained, tested, request);
        var audit = SplitAudit.Run(trained, validated, tested, request);
        bool hasCopies = request.Notices.Exists(static notice => notice.Kind == NoticeCode.DuplicateLeakage);
        if (hasCopies || test.Samples.Images is null) return audit;
        var copies = NearCopies.Find(Train.ListImages(), test.ListImages(), ReadingGroup.Alone);
        if (copies.AreNotable) request.Notices.Add(copies.Describe(request.GroupColumn, example: ""));
        return audit;
    }

    private SiteSplit Divide(SchemaFederation task, TablePlan asked, int fewestToValidate, bool actsOnLeaks)
    {
        PartySamples all = Train.Samples;
        if (all.Images is not null && task.Rules.SplitsSitesLikeTraining) return DivideImages(asked, fewestToValidate);
        SchemaRows? cells = task.Rules.SplitsSitesLikeTraining ? all.Rows : null;
        TableDraft? table;
        try
        {
            Table? testTable = Test?.Samples.Rows?.Table;
            table = Usage.Refusing(Usage.IsBadDataOrArgument, () => cells?.Split(asked, testTable, NoticeLog.Raise, Follows));
        }
        catch (UsageException error) when (!NamesColumns(asked))
        {
            // A table that is too small or too uniform for a model of its own still helps the federation.
            NoticeLog.Raise(NoticeCode.FewHeldOut, $"no rows are held out: {error.Message}");
            return this;
        }

        bool isScoredOnFile = Test is not null && task.Schema.HasTarget;
        SplitKeys? tableKeys = table?.Split.KeysByRole;
        var holdOut = HoldOut.Of(asked.ValidationSplit, asked.Seed, isScoredOnFile);
        ValidationSplit sides = table?.Split.Sides
            ?? holdOut.Stratified(ValidationSplit.CountClasses(all.Targets, task.Schema.ToTarget().Width));
        RowRole[] roles = [.. all.Targets.Select(sides.StartRoles("the data"))];
        if (!task.Schema.HasTarget) return new(With(RowRole.Training)!, With(RowRole.Validation), Test);

        bool validates = Validation is not null || sides.TrainingRows >= fewestToValidate;
        if (Test is null || !validates) roles.AsSpan().Replace(RowRole.Validation, Test is null ? RowRole.Test : RowRole.Training);
        if (Test is null && validates)
        {
            int[] rows = With(RowRole.Training)!.Rows;
            RowKeys keys = tableKeys?.TrainingKeys() ?? new(Array.ConvertAll(rows, row => (short)all.Targets[row]));
            foreach ((int row, RowRole role) in rows.Zip(keys.HoldOutForStopping(asked.Seed))) roles[row] = role;
        }

        Selection? test = Test ?? With(RowRole.Test);
        RowKeys? testKeys = test is null ? null : tableKeys?.Of(RowRole.Test);
        if (testKeys?.Count != test?.Rows.Length) testKeys = null;
        return new(With(RowRole.Training)!, With(RowRole.Validation), test)
        {
            TestBlocks = testKeys?.Blocks(),
            SeenTests = testKeys?.Seen,
            OwnTarget = table?.Target,
            Leak = table?.Plan.Leak,
        };

        // Without a refit, the model would lose the held-out rows. A network's refit clips times to those of its first training rows.
        bool Follows(SplitLeak leak) => actsOnLeaks && task.Refits && (task.Learner is not null || leak.Time is null);

        Selection? With(RowRole role) => Array.FindAll(all.All, row => roles[row] == role) is [_, ..] found ? new(all, found) : null;
    }
}

/// <summary>Some of a party's samples, in a given order.</summary>
internal sealed record Selection(PartySamples Samples, int[] Rows)
{
    public Selection(PartySamples samples)
        : this(samples, samples.All)
    {
    }

    /// <exception cref="UsageException">The description does not suit the samples.</exception>
    public InMemoryDataset Encode(ModelDescription agreed) => Usage.OfData(() => Samples.Encode(agreed, Rows));

    /// <summary>Converts each client's places in <see cref="Rows"/> to its rows in the result of <see cref="Encode"/>.</summary>
    public IReadOnlyList<IReadOnlyList<int>> Expand(IReadOnlyList<IReadOnlyList<int>> clients)
    {
        if (Samples.Sizes is not { } sizes) return clients;
        var starts = new int[Rows.Length];
        for (int place = 1; place < Rows.Length; place++) starts[place] = starts[place - 1] + sizes[Rows[place - 1]];
        return [.. clients.Select(own => own.SelectMany(place => Enumerable.Range(starts[place], sizes[Rows[place]])).ToArray())];
    }

    public ScannedImage[] ListImages() => Array.ConvertAll(Rows, row => Samples.Images![row]);

    /// <summary>Returns the keys of the samples, without their paths, so that no finding about the split names a site's file.</summary>
    /// <remarks>Rows get no classes, because only an audit takes their keys.</remarks>
    public SampleKeys CollectKeys()
    {
        const string Name = "the data";
        if (Samples.Rows is not { } table)
        {
            SampleKeys keys = ImageKeys.Collect(Name, ListImages(), at => (int)Samples.Targets[Rows[at]]) with { Locate = null };
            return Samples.Origins is { } origins ? keys with { Origins = Array.ConvertAll(Rows, row => origins[row]) } : keys;
        }

        ulong[] contents = Array.ConvertAll(Rows, row => CellKeys.HashRow(table.Inputs, row));
        ulong[] groups = Array.ConvertAll(Rows, row => CellKeys.Hash(table.Groups?[row]));
        return new(Name, new short[Rows.Length], contents, groups);
    }

    /// <summary>Returns <see cref="SiteRows.TestBlocks"/> that keep each group whole; null without groups.</summary>
    public byte[]? ListGroupBlocks() => Samples.HasGroups
        ? Array.ConvertAll(Rows, row => (byte)((ulong)(RowHashes.HashGroup(Samples, row) ?? row) % RowKeys.UnitBlocks))
        : null;

    /// <summary>Returns the places in <see cref="Rows"/> by the client that each sample names.</summary>
    public ILookup<string, int> BySource() =>
        Rows.Index().ToLookup(row => Samples.Rows!.Sources!.Texts[row.Item]!, static row => row.Index);
}
