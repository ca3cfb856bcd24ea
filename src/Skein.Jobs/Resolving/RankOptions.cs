using System.Globalization;
using System.Security.Cryptography;
using System.Text;
using Skein.Jobs.Migrations;
using Skein.Jobs.Resolving.Plan;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Resolving;

/// <summary>One rank's options, in the form in which <see cref="SharedOptions"/> sends them to the other ranks as JSON.</summary>
/// <remarks>
/// Only the data shows whether an option such as <c>--task classification</c> spells out a default. Such a difference is <em>pending</em>:
/// it is allowed if both ranks' options give the same <see cref="Data"/>. Every other difference is a <em>conflict</em>.
/// </remarks>
/// <param name="Values">The arguments of each option that is compared, by its flag. A value that may be secret is a digest.</param>
/// <param name="Open">The options that this rank leaves to the job, so that any other rank's value matches.</param>
/// <param name="Task">The name of the task that the options select.</param>
/// <param name="Copied">A specification with the options that the other ranks of a process group copy from the first one.</param>
/// <param name="HasGroup">Whether the rank's strategy has a process group.</param>
/// <param name="SoleMachine">The machine's name, if this is its only rank and it reaches the others by TCP; otherwise null.</param>
internal sealed record RankOptions(
    Dictionary<string, string> Values, string[] Open, string Task, string Copied, bool HasGroup, string? SoleMachine)
{
    private const char DigestMark = '#';

    private static readonly string[] RecipeOptions = [.. PlanArguments.Options, "--model", "--precision", "--lr-schedule", "resolved"];

    /// <summary>Identifies the data that the rank has read alone; null before that, and if the ranks read together.</summary>
    public string? Data { get; init; }

    /// <param name="job">The rank's job.</param>
    /// <param name="place">Its rendezvous.</param>
    /// <param name="isJoined">Whether some ranks of an elastic job have trained, and others are new.</param>
    public static RankOptions Of(ValidatedJob job, ProcessGroupOptions place, bool isJoined = false)
    {
        JobSpec spec = Normalize(job, place);
        var values = new Dictionary<string, string>(JobChanges.Describe(spec, Effect.Any, option => IsLocal(option, job, spec)));
        foreach (JobOption option in JobOption.All.Where(option => values.ContainsKey(option.Name)))
        {
            values[option.Name] = HideValue(option, job, values[option.Name]);
        }

        string[] open = [.. from option in JobOption.All where IsOpen(option, job, isJoined) select option.Name];
        bool isSoleRank = place.LocalWorldSize == 1 && job.Transport is null or TransportKind.Auto or TransportKind.Tcp;
        string? machine = isSoleRank ? place.HostId ?? Environment.MachineName : null;
        return new(values, open, job.Task.Name, Copy(job.Spec, new(), job).ToJson(), job.Strategy.Traits.HasGroup, machine);
    }

    /// <summary>Returns a text that is equal for options that give the same loaded rows.</summary>
    public static string IdentifyRows(TaskData data) =>
        FormattableString.Invariant($"{data.Rows} {data.Identity} {data.Splits?.Target?.PositiveClass}");

    /// <summary>Adds the <see cref="Data"/> of a loaded job.</summary>
    public RankOptions WithData(PreparedJob job)
    {
        // The ranks evaluate their validation rows together.
        string data = $"{IdentifyRows(job.Data)} {job.Spec.ValidationMetrics}";
        if (HasGroup || job.NetworkPlan is not { } plan) return this with { Data = data };
        object?[] recipe =
        [
            ResolvedJob.IdentifyModel(job), job.Precision, plan.Optimizer, plan.LearningRate, plan.LrDecay, plan.WarmupSteps,
            plan.BatchSize, plan.EpochLimit, plan.WeightDecay, plan.MaxGradientNorm,
        ];
        IEnumerable<string?> words = recipe.Select(static value => Convert.ToString(value, CultureInfo.InvariantCulture));
        return this with { Data = $"{data} {string.Join(' ', words)}" };
    }

    /// <summary>Leaves open the options that a resumed run supplies, because only some hosts may have its checkpoint.</summary>
    public RankOptions BeforeResume() =>
        this with { Open = [.. Open, .. from option in JobOption.All where option.Declared.IsKeptByRun select option.Name] };

    /// <summary>Returns the conflicts and the pending differences between this rank and another.</summary>
    public JobOption[] FindDifferences(RankOptions other)
    {
        // Hosts with one rank each use TCP by default.
        bool usesTcp = SoleMachine is not null && other.SoleMachine is not null && SoleMachine != other.SoleMachine;
        string[] open = usesTcp ? [.. Open, .. other.Open, "--transport"] : [.. Open, .. other.Open];
        return Array.FindAll(JobChanges.Between(Values, other.Values, Effect.Any), option => !open.Contains(option.Name));
    }

    /// <summary>Returns the differences that are not pending, or that the ranks' data has confirmed.</summary>
    public JobOption[] FindConflicts(RankOptions other)
    {
        JobOption[] differences = FindDifferences(other);
        bool hasOtherData = Data is not null && other.Data is not null && Data != other.Data;
        if (hasOtherData || Task != other.Task) return differences;
        return Array.FindAll(differences, option => !IsPending(option, other));
    }

    /// <summary>Returns the options for a message, such as <c>--epochs 3, no --lora</c>. It shows no digest.</summary>
    /// <param name="options">The options.</param>
    /// <param name="earlier">The rank that the message has already described, or null.</param>
    public string Show(IEnumerable<JobOption> options, RankOptions? earlier = null)
    {
        return JobChanges.Show(Values.ToDictionary(static entry => entry.Key, entry => ShowValue(entry.Key, entry.Value)), options);

        string ShowValue(string name, string value)
        {
            if (value[0] != DigestMark) return value;
            return earlier?.Values.ContainsKey(name) == true ? $"another {name}" : name;
        }
    }

    /// <summary>Returns a job with this rank's <see cref="Copied"/> options, so that both make the same collectives.</summary>
    public ValidatedJob CopyTo(ValidatedJob job)
    {
        if (Copy(job.Spec, new(), job).ToJson() == Copied) return job;
        JobSpec spec = Copy(JobSpec.Parse(Copied), job.Spec, job);
        var checkpoints = CheckpointSettings.Of(spec);
        return job with { Spec = spec, Checkpoints = job.Checkpoints.IsResumeImplied ? checkpoints.ImplyResume() : checkpoints };
    }

    private static JobSpec Copy(JobSpec source, JobSpec target, ValidatedJob job) => JobOption.All
        .Where(option => option.Declared.Locality == Locality.FirstRank || (DescribesRows(option) && !IsLocal(option, job, source)))
        .Aggregate(target, (spec, option) => spec.With(option.Name, option.ValueIn(source)));

    private static bool DescribesRows(JobOption option) =>
        option is { Declared.Effect: Effect.Rows, NamesInput: false, Name: not ("--local-data" or DataRules.Option) };

    private static bool IsLocal(JobOption option, ValidatedJob job, JobSpec spec) => option.Declared.Locality switch
    {
        Locality.Host => !job.Strategy.CommunicatesBy(option.Name),
        Locality.Files => job.Spec.LocalData,
        // On a GPU, fp32 is not the default.
        _ => option.Declared.Neutral is { } neutral && option.TextIn(spec) == neutral && option.Name != "--precision",
    };

    private static bool IsOpen(JobOption option, ValidatedJob job, bool isJoined)
    {
        bool isServed = job.Strategy.Traits is { HasServers: true, HasGroup: false };
        return option.Name switch
        {
            "resolved" => isJoined || job.Resumed is not null,
            DataRules.Option => job.Spec.DataRules is null && (isJoined || job.Resumed is not null),
            "--resume" => isJoined,
            // Only the coordinator knows whether worker 0's limit applies to all workers.
            "--max-steps" => isServed,
            _ => isServed && option.Declared.Locality == Locality.Servers && option.ValueIn(job.Spec) is null,
        };
    }

    /// <summary>Returns the job's options without the differences that change neither its model nor its collectives.</summary>
    private static JobSpec Normalize(ValidatedJob job, ProcessGroupOptions place)
    {
        JobSpec spec = job.Spec;
        bool hasGroup = job.Strategy.Traits.HasGroup;
        // Without a process group, rank 0 saves alone. A learner's ranks may have separate folders too.
        bool sharesCheckpoints = job.Network is not null && (hasGroup || spec.Resume);
        // A process group uses rank 0's run directory, unless each host uploads its files.
        bool sharesRun = hasGroup ? job.RunUrl is not null : spec is { Resume: true, CheckpointDirectory: null };
        bool keepsHistory = spec is { CheckpointEvery: null, CheckpointInterval: null };
        return spec with
        {
            Workload = spec.Workload ?? WorkloadChoice.Default,
            Strategy = job.Strategy.Name,
            Elastic = job.Elastic?.ToString(),
            Redundancy = job.Elastic is null ? null : ElasticSettings.ChooseRedundancy(job, place)?.ToString(),
            DataRules = DataRules.Of(job),
            SkipSteps = SkipSettings.Resolve(job).Format(),
            GradientAccumulation = spec.GradientAccumulation == 1 ? null : spec.GradientAccumulation,
            Transport = hasGroup && job.Transport is not TransportKind.Auto ? spec.Transport : null,
            Algorithm = job.Algorithm is AllReduceAlgorithm.Auto ? null : spec.Algorithm,
            BucketMib = spec.BucketMib == JobResolver.DefaultBucketMib ? null : spec.BucketMib,
            RunDirectory = sharesRun ? job.RunUrl ?? spec.RunDirectory : null,
            CheckpointDirectory = sharesCheckpoints ? spec.CheckpointDirectory : null,
            CheckpointInterval = hasGroup ? NormalizeInterval(job) : spec.CheckpointInterval,
            // Without a process group, the ranks copy nothing, and these decide whether they make a collective after the fit.
            Keep = !hasGroup && keepsHistory ? spec.Keep : null,
            KeepEvery = null,
            AllowNonFinite = !hasGroup && job.Task.Traits.HasCostlySamples && spec.AllowNonFinite,
        };
    }

    private static string? NormalizeInterval(ValidatedJob job)
    {
        if (job is not { Network: not null, Spec.CheckpointInterval: { } text }) return null;
        TimeSpan? interval = CheckpointInterval.Parse(text);
        TimeSpan? usual = job.Spec.CheckpointEvery is null ? TimeSpan.FromMinutes(10) : null;
        if (interval == usual) return null;
        return interval is null ? text : FormattableString.Invariant($"{interval.Value.TotalSeconds}s");
    }

    /// <summary>Replaces a path by what must be equal on all hosts, and any value that may hold a password by its digest.</summary>
    private static string HideValue(JobOption option, ValidatedJob job, string arguments)
    {
        JobSpec spec = job.Spec;
        string anyPath = $"{option.Name} PATH";
        return option.Name switch
        {
            "--set" => Digest(arguments),
            "--workload" => DataChoice.NamesData(spec) ? anyPath : arguments,
            "--model" when PretrainedChoice.PathOf(spec) is null => arguments,
            "--model" or "--init-from" => Digest(job.BaseChecksum ?? PretrainedChoice.Opening(() => BaseModel.ComputeChecksum(spec)!)),
            "--tokenizer" or "--chat-template" when option.TextIn(spec) is { } file && File.Exists(file) =>
                Digest(File.ReadAllText(file).ReplaceLineEndings("\n")),
            "--tokenizer" => Path.IsPathRooted(spec.Tokenizer) ? anyPath : arguments,
            "--run-dir" => Digest(Locate(job.RunUrl ?? spec.RunDirectory!)),
            "--checkpoint-dir" => Digest(Locate(spec.CheckpointDirectory!)),
            "--resume-from" when job.Network is not null => Digest(Locate(spec.ResumeFrom!)),
            _ => option.IsPath || option.ValueName == "URL" ? anyPath : arguments,
        };

        static string Locate(string path) => (LocalPath.SchemeOf(path) is null ? Path.GetFullPath(path) : path).TrimEnd('/', '\\');
    }

    private static string Digest(string text) => DigestMark + Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(text)));

    private bool IsPending(JobOption option, RankOptions other)
    {
        bool isRecipe = !HasGroup && !other.HasGroup && RecipeOptions.Contains(option.Name);
        if (!isRecipe && !DescribesRows(option)) return false;
        if (!Values.TryGetValue(option.Name, out string? mine) || !other.Values.TryGetValue(option.Name, out string? theirs)) return true;
        // Columns may be listed in any order, and their names match in any letter case.
        return ListWords(mine).SetEquals(ListWords(theirs));

        static HashSet<string> ListWords(string arguments) => [.. arguments.Split(' ', ',').Select(NameLookup.Simplify)];
    }
}
