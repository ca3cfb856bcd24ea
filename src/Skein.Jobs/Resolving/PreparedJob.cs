using System.Diagnostics.CodeAnalysis;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Training.Adapters;

namespace Skein.Jobs.Resolving;

/// <summary>A job whose data is read, with the choices and, for a network, the training plan that follow from it.</summary>
internal sealed record PreparedJob : ValidatedJob
{
    [SetsRequiredMembers]
    private PreparedJob(ValidatedJob job, TaskData data) : base(job) => Data = data;

    /// <summary>The job's data in this process.</summary>
    public TaskData Data { get; init; }

    public override ResumedRun? Continued => Resumed?.AppliesTo(Data) == true ? Resumed : null;

    /// <summary>How the network trains. Null for a task with a learner.</summary>
    public TrainingPlan? NetworkPlan { get; init; }

    /// <summary>The <see cref="NetworkPlan"/>, for code that only a trainer runs.</summary>
    public TrainingPlan Plan => NetworkPlan!;

    /// <summary>The sizes of the network's data and model, as far as they are known.</summary>
    public JobSize Size => Workload.Size with
    {
        Samples = Data.Splits?.Train.Count ?? (HasCustomWorkload ? 0 : Workload.Size.Samples),
        TokensPerSample = LanguageUsage.CountTokensPerSample(Workload),
    };

    /// <summary>The workers that fit one model, as the plan sees them.</summary>
    public PlanLayout Layout => Strategy.DescribeLayout(Math.Min(FitWorkerSettings.Read(Spec) ?? WorldSize, WorldSize)) with
    {
        ElasticShare = Spec.ElasticBatch is null ? 1 : (double)WorldSize / Elastic!.Most,
        LargestMicroBatch = LargestMicroBatch,
    };

    /// <inheritdoc cref="PlanLayout.LargestMicroBatch"/>
    public int? LargestMicroBatch { get; init; }

    /// <summary>The multiple of its recipe's batch that the link has given this run; null until the workers have agreed on it.</summary>
    public int? BatchFactor { get; init; }

    /// <summary>The step at which training ends before its epochs do: that of an option or of the plan's budget; or null.</summary>
    public long? MaxSteps => NetworkPlan?.SampleBudget is not null || EndsAtDecay ? Plan.Steps : Spec.MaxSteps;

    /// <summary>Whether the learning rate reaches 0 before the epochs or tokens are trained, which ends the run.</summary>
    public bool EndsAtDecay => Spec.DecaySteps < NetworkPlan?.ScheduledSteps;

    /// <summary>Whether the compressor applies the plan's momentum, so that the optimizer must not.</summary>
    public bool CompressorHasMomentum { get; init; }

    /// <summary>Whether data parallel adds error feedback to QSGD, which it does only with Muon.</summary>
    public bool CorrectsQsgd { get; init; }

    /// <summary>The trainer's mixed precision; null for none.</summary>
    public MixedPrecision? MixedPrecision { get; init; }

    /// <summary>What the workers have found out about their GPUs. It outlasts the generations of an elastic job.</summary>
    public GpuLimits GpuLimits { get; init; } = new();

    /// <summary>The precision of a network on GPUs; null for any other job.</summary>
    public GpuChoice? GpuPrecision { get; init; }

    /// <summary>The backend of a network on several GPUs; null for any other job.</summary>
    public GpuChoice? GpuBackend { get; init; }

    public override string Precision => GpuPrecision?.Value ?? base.Precision;

    /// <summary>Whether mixed precision would hold a frozen LoRA base in the type of its products.</summary>
    public bool RoundsBase => Device != "cpu" && Lora is not null;

    /// <summary>The type of the <see cref="RoundedBase"/>; null if there is none.</summary>
    public ScalarType? RoundedBaseType => RoundsBase ? MixedPrecision?.Type : null;

    /// <summary>Returns a job with this data. One that was prepared before keeps its batch and its micro-batches.</summary>
    public static PreparedJob Of(ValidatedJob job, TaskData data) => job is PreparedJob again ? again with { Data = data } : new(job, data);
}
