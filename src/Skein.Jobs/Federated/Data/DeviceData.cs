using System.Text;
using Skein.Data.Preprocessing;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Statistics;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Results;
using Skein.Training.Data;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Federated.Data;

/// <summary>A device's samples and the model that takes them. Owns the samples; the client takes over the model.</summary>
/// <param name="Model">The model, with any parameters.</param>
/// <param name="Description">The content of <c>model.json</c>.</param>
/// <param name="Train">The training samples, which in an experiment include other clients'.</param>
/// <param name="Test">The held-out samples; null for none.</param>
internal sealed record DeviceData(
    nn.Module<Tensor, Tensor> Model, ModelDescription Description, InMemoryDataset Train, InMemoryDataset? Test)
    : IDisposable
{
    /// <summary>The indices of the device's partition of <see cref="Train"/>; null if all of it is the device's own.</summary>
    public IReadOnlyList<int>? Samples { get; init; }

    /// <summary>The indices of the test samples that resemble its partition; null for all.</summary>
    public IReadOnlyList<int>? TestSamples { get; init; }

    /// <inheritdoc cref="SiteSplit.Validation"/>
    public InMemoryDataset? Validation { get; init; }

    /// <inheritdoc cref="SiteSplit.TestBlocks"/>
    public byte[]? TestBlocks { get; init; }

    /// <inheritdoc cref="SiteSplit.SeenTests"/>
    public bool[]? SeenTests { get; init; }

    /// <summary>Whether the device has found a leak in its own split, which it could not remove.</summary>
    public bool MayLeak { get; init; }

    /// <summary>The rows that set an anomaly detector's threshold; null for other models.</summary>
    public InMemoryDataset? Calibration { get; init; }

    /// <summary>The samples of <c>--refit</c>; null without it.</summary>
    public InMemoryDataset? All { get; init; }

    /// <summary>The run whose order of columns a workload's samples have; null with a schema.</summary>
    public int? Run { get; init; }

    /// <inheritdoc cref="FederatedClientOptions.CheckRowPrivacy"/>
    public Action? CheckRowPrivacy { get; init; }

    /// <summary>The groups that the training counts.</summary>
    public RowGroups Groups { get; init; } = RowGroups.None;

    public SiteRows Rows =>
        new(Train, Validation, Test) { TestBlocks = TestBlocks, SeenTests = SeenTests, Groups = Groups, MayLeak = MayLeak };

    /// <summary>Reads the device's own files for a workload's model, or else its partition of the workload's data.</summary>
    public static async Task<DeviceData> LoadAsync(
        DeviceJob job, WorkloadTask workload, OwnFiles? files, CancellationToken cancellationToken)
    {
        nn.Module<Tensor, Tensor> model = workload.CreateModel(null, job.Seed);
        if (files is null)
        {
            DeviceData part = PartOf(job, workload, model, (await workload.LoadPublicAsync(cancellationToken))!);
            FederationInfo joined = await IntroduceAsync(job, model, null, cancellationToken);
            return part with { Run = joined.Run };
        }

        var reader = new SampleFile(workload.Workload, model, job.TableOptions);
        IReadOnlyList<string> own = reader.FeaturesOf(files.Train);
        DeviceData data = Read(own);
        FederationInfo agreed = await IntroduceAsync(job, model, own, cancellationToken);
        if (agreed.Columns.Count == 0 || agreed.Columns.SequenceEqual(own)) return data with { Run = agreed.Run };
        data.Dispose();
        return Read(agreed.Columns) with { Run = agreed.Run };

        DeviceData Read(IReadOnlyList<string> features)
        {
            InMemoryDataset train = reader.Read(files.Train, features);
            return new DeviceData(
                model, workload.Describe(null, new WorkloadData(train, train), hasOwnData: true, isPrivate: false), train,
                files.Test is null ? null : reader.Read(files.Test, features))
            {
                CheckRowPrivacy = () => reader.CheckIsolation(files.Train, features),
            };
        }
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        Train.Dispose();
        All?.Dispose();
        Test?.Dispose();
        if (Validation != Test) Validation?.Dispose();
    }

    /// <summary>Checks the data against the schema, takes part in the column statistics, and applies the agreed preprocessing.</summary>
    public static async Task<DeviceData> LoadAsync(
        DeviceJob job, SchemaFederation task, OwnFiles files, CancellationToken cancellationToken)
    {
        SiteHistory history = Usage.OfData(() => SiteHistory.Read(job.Options.StateDirectory));
        int run = job.Options.Run ?? 0;
        var split = SiteSplit.Read(job, task, files, history.FindRules(run), history.MayActOnLeak(run));

        // A training that has begun on all rows must not hold any of them out.
        bool hasFittedAll = run == history.Run && history.Sides is [_, 0, 0];
        SiteSplit? hashed = hasFittedAll ? null : HashedTestRows.Divide(job, task, split);
        split = hashed ?? split;

        // A restart must find the same split, so only the first process of a training looks for changed rows.
        if (run != history.Run) history = history.FollowUpdates(split.Train.Samples);
        if (task.HasInitialModel) split = history.KeepFittedRowsInTraining(run, split, SiteSplit.ProtectsSamples(job, task));
        bool isScored = !job.WasFinished || job.Compare;

        // Hashed rows keep their sides when others are added.
        if (hashed is null && history.Contradicts(run, split)) split = history.Roles?.ApplyTo(split, job) ?? split;
        if (job.WasFinished && history.HasOtherRows(run, split))
        {
            throw new UsageException(
                $"the coordinator's training has already finished, on other rows than those of {files.Train}: to train on these, ask for "
                + "a --new-run. To fetch the finished model, pass the earlier data and options");
        }

        if (isScored && hashed is null && history.Contradicts(run, split))
        {
            throw new UsageException(
                $"the rows of {files.Train} or their split have changed since this site joined the training, so fitted rows would be "
                + "scored: restore the data and the options, or ask the coordinator for a --new-run");
        }

        if (split.Train.Rows.Length < task.Learner?.FewestRows)
        {
            throw new UsageException(
                $"{files.Train} leaves {Plural.Count(split.Train.Rows.Length, "training row")}, "
                + $"and these trees need {task.Learner.FewestRows} at each site: add rows");
        }

        if (job.Compare && (split.Test ?? split.Validation) is null)
        {
            string reason = hasFittedAll ? "this site has begun the training without any" : $"{files.Train} has too few";
            throw new UsageException($"--compare needs held-out rows, and {reason}: pass --test-data");
        }

        if (split.Train.Samples.Rows is { } table) EmptyCells.Check(table, task.NeverEmpty);
        LocalColumns? columns =
            task.Plan is null ? null : ColumnPooling.ColumnsOf(task.Schema, split.Train.Samples.Rows!, split.Train.Rows);
        bool mayAddNoise = task.Privacy is not null || job.Options.Policy is { MaximumEpsilon: not null } or { Scope: not null };
        LocalColumns? shared = columns is not null && job.Options.HasGroups
            ? GroupColumns.Of(task.Schema, split.Train.Samples.Rows!, split.Train.Rows, mayAddNoise)
            : columns;
        ModelDescription description = shared is null ? task.Agree(null) : ModelDescription.Parse(
            Encoding.UTF8.GetBytes(await DeviceStatistics.ContributeAsync(job.Options, shared, cancellationToken)),
            "the coordinator's model description");
        description = split.Train.Samples.Adapt(description);
        task.Adopt(description, split.OwnTarget);
        InMemoryDataset train = split.Train.Encode(description);
        if (columns is not null)
        {
            var agreed = TablePreprocessor.FromJson(description.Preprocessing!);
            ColumnPooling.CheckScales(columns, agreed);
            foreach (Notice difference in ColumnChecks.Compare(split.Train.Samples.Rows!, columns, agreed)) NoticeLog.Raise(difference);
        }

        Selection fitted = task.Refits ? split.All : split.Train;
        history = history with { FoundGroup = job.HasFoundGroup ? job.GroupColumn : null };
        if (!job.WasFinished) history.Save(job.Options.StateDirectory, run, split, fitted, SiteRoles.Of(split, job));
        InMemoryDataset? validation = split.Validation?.Encode(description);
        InMemoryDataset? test = split.Test?.Encode(description) ?? validation;
        return new(Usage.OfData(() => task.CreateModel(description, job.Seed)), description, train, test)
        {
            Validation = validation,
            Calibration = task.Calibration is null ? null : validation,
            TestBlocks = split.TestBlocks,
            SeenTests = split.SeenTests,
            MayLeak = files.Test is null && NoticeLog.All.Any(Verdict.IsLeak),
            Groups = job.Options.HasGroups || split.Train.Samples.Sizes is not null ? RowGroups.Of(split) : RowGroups.None,
            All = task.Refits ? split.All.Encode(description) : null,
        };
    }

    /// <summary>Has the coordinator check the credentials and the model, and returns the run with its order of the features.</summary>
    private static async Task<FederationInfo> IntroduceAsync(
        DeviceJob job, nn.Module model, IReadOnlyList<string>? features, CancellationToken cancellationToken)
    {
        FederationInfo info = await FederationInfo.FetchAsync(job.Options, ModuleSignature.Of(model), features, cancellationToken);
        return FederatedTask.HasSchema(info.Description)
            ? throw new UsageException("the coordinator trains with a schema: pass --data, and omit --workload")
            : info;
    }

    private static DeviceData PartOf(DeviceJob job, WorkloadTask task, nn.Module<Tensor, Tensor> model, WorkloadData data)
    {
        ClientSplit split =
            ClientSplit.Of(task.Workload, job.Partition, job.Partition == ClientSplit.Natural ? null : job.Partitions, job.Seed);
        IReadOnlyList<IReadOnlyList<int>> parts = split.Divide(data);
        int client = job.Options.Client ?? 0;
        if (parts.Count != job.Partitions || client >= parts.Count)
        {
            throw new UsageException(
                $"--partition is {client}/{job.Partitions}, but the data has {parts.Count} partitions: use I/{parts.Count}");
        }

        // The device cannot know whether the run is private, but it holds all of this data anyway.
        return new DeviceData(model, task.Describe(null, data, hasOwnData: false, isPrivate: false), data.Train, data.Test)
        {
            Samples = parts[client],
            TestSamples = split.DivideTest(data)?[client] ?? WithSameLabels(parts[client], data),
        };
    }

    /// <summary>Returns test samples with as many of each label as the client has; null if the labels are not classes.</summary>
    private static int[]? WithSameLabels(IReadOnlyList<int> own, WorkloadData data)
    {
        if (data.Train.Labels.dtype != ScalarType.Int64 || data.Train.Labels.dim() != 1) return null;
        long[] labels = data.Train.Labels.ToArray<long>();
        ILookup<long, int> tested = data.Test.Labels.ToArray<long>().Index()
            .ToLookup(static one => one.Item, static one => one.Index);
        return
        [
            .. own.GroupBy(sample => labels[sample]).Where(one => tested.Contains(one.Key)).SelectMany(one =>
            {
                int[] same = [.. tested[one.Key]];
                return one.Select((_, place) => same[place % same.Length]);
            }),
        ];
    }
}
