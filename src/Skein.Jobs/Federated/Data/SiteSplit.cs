using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>The samples of a site, or of a whole simulation, divided by the splitter of <c>skein train</c>.</summary>
/// <param name="Train">The training samples.</param>
/// <param name="Validation">The samples that choose the best round and the threshold; null for none.</param>
/// <param name="Test">The samples of the reported metrics; null for none.</param>
internal sealed record SiteSplit(Selection Train, Selection? Validation, Selection? Test)
{
    // A tenth of fewer training rows would choose a round by chance. A site's validation rows count together with the other sites'.
    private const int FewestInSimulation = 100, FewestAtSite = 20;
    private const uint ThresholdRowsOneIn = 4;

    /// <summary>The <see cref="RowKeys.Blocks"/> of the test samples.</summary>
    public byte[]? TestBlocks { get; private init; }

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
        if (files.Test is null && task.Privacy is not null)
        {
            throw new UsageException("epsilon does not cover results on rows held out from private data: pass public data as --test-data");
        }

        TablePlan asked = PlanSplit(task, job.GroupColumn, job.TimeColumn, job.Seed) with { ValidationSplit = job.ValidationSplit };
        ColumnRoles? roles = task.Rules.CountsGroupsOfCategories || task.Schema.Image is not null ? asked.Roles : null;
        if (job.ValidationSplit is not null) files = files with { Test = null };
        SiteSplit whole = Read(task, files, job.TableOptions, sourceColumn, roles);
        // The checks count private rows, which would be outside the guarantee.
        if (task.Privacy is not null) return whole.Undivided(task, asked, "under differential privacy");
        SiteSplit split = task.Rules.SplitsSitesLikeTraining
            ? whole.Divide(task, asked, FewestInSimulation)
            : whole.Undivided(task, asked, "with --data-rules 1 or 2").Divide(task, asked, int.MaxValue);
        return (split.Test ?? split.Validation) is not null
            ? split
            : throw new UsageException("the data has too few samples to hold any out: add more, or pass --test-data");
    }

    /// <summary>Splits a device's data. Its notices stay on the device.</summary>
    /// <exception cref="UsageException">The data is bad, or cannot be split as asked.</exception>
    public static SiteSplit Read(DeviceJob job, SchemaFederation task, OwnFiles files)
    {
        TablePlan asked = PlanSplit(task, job.GroupColumn, job.TimeColumn, job.Seed) with
        {
            ValidationSplit = task.Schema.HasTarget ? null : 1.0 / ThresholdRowsOneIn,
        };
        SiteSplit whole = Read(task, files, job.TableOptions, sourceColumn: null, asked.Roles.Ignore(job.Ignore));
        if (!task.Rules.SplitsSitesLikeTraining) return Unchanged("in a federation that an earlier release began");

        // One more row can move others across the split, which the accounting for samples does not allow. A device that keeps its own
        // accounts does not take the coordinator's word for the protected unit.
        if (task.Privacy == PrivacyScope.Samples || job.Options.Policy is { MaximumEpsilon: not null } or { Scope: PrivacyScope.Samples })
        {
            return Unchanged("under the privacy of samples or a device's own budget");
        }

        // A private run sends no scores, so it holds rows out only for the site's own use.
        SiteSplit split = whole.Divide(task, asked, task.Privacy is null ? FewestAtSite : int.MaxValue);
        if (!task.Schema.HasTarget) return split.Validation is null ? throw TooFew() : split;
        return task.Privacy is null || job.Compare || whole.Test is not null || NamesColumns(asked)
            ? split
            : whole with { OwnTarget = split.OwnTarget };

        SiteSplit Unchanged(string reason)
        {
            if (job.Compare && whole.Test is null) throw new UsageException($"--compare needs --test-data {reason}");
            SiteSplit undivided = whole.Undivided(task, asked, reason);
            if (task.Schema.HasTarget) return undivided;
            PartySamples all = whole.Train.Samples;
            return HoldOut.Hashed(all.Rows!.Inputs, ThresholdRowsOneIn) is ([_, ..] kept, [_, ..] heldOut)
                ? new(new(all, kept), new(all, heldOut), whole.Test)
                : throw TooFew();
        }

        UsageException TooFew() => new($"{files.Train} has too few rows to hold some out for the threshold: add rows");
    }

    /// <summary>Reads a device's data without splitting it.</summary>
    /// <exception cref="UsageException">The data is bad.</exception>
    public static SiteSplit ReadWhole(DeviceJob job, SchemaFederation task, OwnFiles files)
    {
        ColumnRoles roles = PlanSplit(task, job.GroupColumn, time: null, job.Seed).Roles.Ignore(job.Ignore);
        return Read(task, files, job.TableOptions, sourceColumn: null, roles);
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

    private static SiteSplit Read(SchemaFederation task, OwnFiles files, TableOptions options, string? sourceColumn, ColumnRoles? roles)
    {
        PartySamples training = task.Read(files.Train, options, sourceColumn, roles);
        bool lacksGroups = training.Images?.All(static image => image.Entry.Group == CellKeys.Missing) == true;
        if (lacksGroups && roles?.Group is { } column) throw new UsageException(ImageGroups.RefuseAbsent(column, files.Train).Message);
        if (files.Test is null) return new(new(training), null, null);

        // Test data need have only the schema's columns.
        ColumnRoles withheld = new ColumnRoles(task.Schema.Target.Name) { Group = roles?.Group }.Ignore(training.Rows?.Withheld ?? []);
        return new(new(training), null, new(task.Read(files.Test, options, roles: withheld, training: training)));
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

    private static bool NamesColumns(TablePlan asked) => (asked.Roles.Group ?? asked.Roles.Time) is not null;

    // As in training on one machine, the copies of an image follow the first one, and those of a test image are left out. So are those
    // that would have to leave their group.
    private static RowRole[] JoinCopies(RowRole[] roles, long[] hashes, long[] tested, bool hasGroups)
    {
        var first = tested.Distinct().ToDictionary(static hash => hash, static _ => RowRole.LeftOut);
        RowRole[] joined = [.. hashes.Zip(roles, (hash, role) => first.TryAdd(hash, role) ? role : first[hash])];
        if (hasGroups) joined = [.. joined.Zip(roles, static (moved, role) => moved == role ? role : RowRole.LeftOut)];
        if (roles.Except(joined).Any(static role => role != RowRole.Validation))
        {
            NoticeLog.Raise(NoticeCode.DuplicateLeakage,
                "too few images differ to keep their copies on one side of the split, so the score is too good: add other images");
            return roles;
        }

        if (!joined.SequenceEqual(roles)) NoticeLog.Raise(NoticeCode.Duplicates, "the copies of an image stay on one side of the split");
        return joined;
    }

    private SiteSplit Undivided(SchemaFederation task, TablePlan asked, string reason)
    {
        // Groups that are counted still have a purpose.
        if (task.CountsGroups && asked.Roles.Group is { } column) RowGroups.ReportMissing(Train, column);
        bool hasUnusedGroups = asked.Roles.Group is not null && !task.CountsGroups;
        if (hasUnusedGroups) NoticeLog.Raise(NoticeCode.UnusedOption, $"--group-column and --time-column split no rows {reason}");
        else if (asked.Roles.Time is not null) NoticeLog.Raise(NoticeCode.UnusedOption, $"--time-column splits no rows {reason}");
        return this;
    }

    private SiteSplit Divide(SchemaFederation task, TablePlan asked, int fewestToValidate)
    {
        PartySamples all = Train.Samples;
        SchemaRows? cells = task.Rules.SplitsSitesLikeTraining ? all.Rows : null;
        TableDraft? table;
        try
        {
            table = Usage.Refusing(Usage.IsBadDataOrArgument, () => cells?.Split(asked, Test?.Samples.Rows?.Table, NoticeLog.Raise));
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
        SiteImages? images = all.Images is not null && task.Rules.SplitsSitesLikeTraining ? new(all, asked.Roles.Group) : null;
        ValidationSplit sides = table?.Split.Sides
            ?? holdOut.Stratified(ValidationSplit.CountClasses(all.Targets, task.Schema.ToTarget().Width));
        RowRole[] roles = images?.SplitGroups(holdOut, isScored: Test is null) ?? [.. all.Targets.Select(sides.StartRoles("the data"))];
        if (!task.Schema.HasTarget) return new(With(RowRole.Training)!, With(RowRole.Validation), Test);

        bool validates = sides.TrainingRows >= fewestToValidate;
        if (Test is null || !validates) roles.AsSpan().Replace(RowRole.Validation, Test is null ? RowRole.Test : RowRole.Training);
        if (Test is null && validates)
        {
            int[] rows = With(RowRole.Training)!.Rows;
            RowKeys keys = tableKeys?.TrainingKeys() ?? images?.Keys?.Of(roles, RowRole.Training)
                ?? new(Array.ConvertAll(rows, row => (short)all.Targets[row]));
            foreach ((int row, RowRole role) in rows.Zip(keys.HoldOutForStopping(asked.Seed))) roles[row] = role;
        }

        if (images is not null) roles = JoinCopies(roles, all.Hashes!, Test?.Samples.Hashes ?? [], hasGroups: images.Keys is not null);
        Selection? test = Test ?? With(RowRole.Test);
        RowKeys? testKeys = test is null ? null : tableKeys?.Of(RowRole.Test) ?? images?.Check(With(RowRole.Training)!, test);
        return new(With(RowRole.Training)!, With(RowRole.Validation), test)
        {
            TestBlocks = testKeys is { } tested && tested.Count == test?.Rows.Length ? tested.Blocks() : null,
            OwnTarget = table?.Target,
        };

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

    /// <summary>Returns <see cref="SiteRows.TestBlocks"/> that keep each group whole; null without groups.</summary>
    public byte[]? ListGroupBlocks() => Samples.HasGroups
        ? Array.ConvertAll(Rows, row => (byte)((ulong)(RowHashes.HashGroup(Samples, row) ?? row) % RowKeys.UnitBlocks))
        : null;

    /// <summary>Returns the places in <see cref="Rows"/> by the client that each sample names.</summary>
    public ILookup<string, int> BySource() =>
        Rows.Index().ToLookup(row => Samples.Rows!.Sources!.Texts[row.Item]!, static row => row.Index);
}
