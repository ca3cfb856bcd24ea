using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Schemas;
using Skein.Hosting.Launching;
using Skein.Hosting.Observability;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Trees;
using Skein.Jobs.Migrations;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Federated;

/// <summary><c>--strategy federated</c>: runs a job as a <see cref="SimulationJob"/>, in which an epoch is a round.</summary>
internal static class FederatedTraining
{
    /// <summary>Checks a job as far as that is possible without its data.</summary>
    /// <exception cref="UsageException">A value is invalid, or two options conflict.</exception>
    public static void Validate(JobSpec spec)
    {
        SimulationJob job = Read(spec);
        if (!DraftsSchema(job)) job.Validate();
    }

    public static async Task<JobResult> RunAsync(JobSpec spec, HostSettings host, CancellationToken cancellationToken)
    {
        SimulationJob job = Read(spec) with { Verbose = host.Verbose, InstallLibTorch = LoadLibTorchAsync, HasRunner = true };
        if (DraftsSchema(job))
        {
            DataSchema drafted = DraftSchema(job);
            job = job with { Schema = drafted, SchemaNote = NoteUnusedColumns(drafted) };
        }

        job.Validate();
        StrategyTable.ReportUnused(spec, StrategyTable.FederatedKind);
        using var interruption = Interruption.WithoutDeadline(cancellationToken);
        using TelemetryExport? export = TelemetrySettings.Of(spec).Start();
        try
        {
            FederatedResult result = await job.RunAsync(interruption.Token);
            TrainSummary? published = job.Privacy.Scope is null ? result.Summary : null;
            return new JobResult(ExitCodes.Done, result.Summary.RunDirectory) { Summary = published, Federated = result };
        }
        catch (OperationCanceledException) when (interruption.Token.IsCancellationRequested)
        {
            return new JobResult(ExitCodes.Interrupted, spec.RunDirectory is { } run ? Path.GetFullPath(run) : null);
        }

        async Task LoadLibTorchAsync()
        {
            await host.InstallLibTorch();
            NativeLibTorch.Load();
        }
    }

    private static SimulationJob Read(JobSpec spec)
    {
        StrategyTable.Check(spec, StrategyTable.FederatedKind);
        Usage.Of(() => LocalPath.Checked(spec.RunDirectory ?? "", "--run-dir"));
        if (spec is { Epochs: not null, Rounds: not null }) throw new UsageException("--epochs and --rounds mean the same: pass only one");
        spec = spec with { Epochs = null, Rounds = spec.Rounds ?? spec.Epochs };
        string? data = DataChoice.NamesData(spec) ? spec.Workload : null;
        SimulationJob job = FederatedJob.Of<SimulationJob>(data is null ? spec : spec with { Workload = null }) with
        {
            Data = data,
            TableOptions = DataChoice.ReadingOptions(spec),
            Specification =
                (spec with { Workload = spec.Workload ?? WorkloadChoice.Default, DataRules = DataRules.Of(spec) }).ToRepeatable(),
        };
        if (!LacksSchema(job) && SchemaFiles.DraftOptions.FirstOrDefault(spec.Has) is { } useless)
        {
            throw new UsageException($"{useless} applies only to your own data, and not together with --schema");
        }

        IEnumerable<string> ofTables = TableOptions.Flags.Where(name => spec.Text is null || name != "--encoding");
        if (data is null && ofTables.Append("--skip-bad-rows").FirstOrDefault(spec.Has) is { } flag)
        {
            throw new UsageException($"{flag} applies only to your own data: name a file, such as ./data.csv");
        }

        if (job.Model == TreeFederation.Model && !job.OnlyScores) TreeFederation.Check(job);
        return DraftsSchema(job) && job.Privacy.Scope is not null
            ? throw new UsageException(
                "epsilon would not cover a schema drafted from the private data: pass a public one as --schema (see skein data inspect)")
            : job;
    }

    private static bool LacksSchema(SimulationJob job) => job is { Data: not null, Schema: null };

    // A model that is only scored brings its own columns.
    private static bool DraftsSchema(SimulationJob job) => LacksSchema(job) && !job.OnlyScores;

    // Nobody reviews a drafted schema.
    private static Notice? NoteUnusedColumns(DataSchema schema)
    {
        const int MaxNames = 10;
        string[] names = [.. schema.Columns.Except(schema.Inputs).Select(static column => $"'{column.Name}'")];
        if (names.Length == 0) return null;
        return new(NoticeCode.UnusedColumn, $"left out {DataReport.Some(names, MaxNames)}: an identifier, or of a type that the task "
            + "does not read; --column NAME:TYPE overrides the type");
    }

    private static DataSchema DraftSchema(SimulationJob job)
    {
        // Such a task finds its own splits, and the names of its classes beside them.
        if (SchemaFiles.FindDraftingTask(job.Spec) is not null) return SchemaFiles.Draft(job.Spec with { GroupColumn = null }, job.Data!);
        string data = OwnFiles.Find(job.Data!, null).Train;
        // The groups of images have no part in their schema, but they do split the simulation's data.
        JobSpec spec = Usage.OfData(() => ImageSet.Holds(data)) ? job.Spec with { GroupColumn = null } : job.Spec;
        // The column that names the clients is no feature.
        if (ClientSplit.ColumnOf(job.Partition) is { } column) spec = spec with { Ignore = [.. spec.Ignore ?? [], column] };
        return SchemaFiles.Draft(spec, data);
    }
}
