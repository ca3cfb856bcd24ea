using System.Collections.Frozen;
using System.Text.Json.Serialization;
using Skein.Jobs.Resolving.Plan;

namespace Skein.Jobs;

/// <summary>
/// How a network trains: its recipe, with the job's options and adjusted to its workers. It is <c>training_plan</c> in the JSON of
/// <c>skein train</c> and <c>skein plan</c>. In a federation, the steps and epochs are one client's in one round. Immutable.
/// </summary>
public sealed record TrainingPlan
{
    /// <summary>The optimizer's name, as in <see cref="JobSpec.Optimizer"/> or <see cref="JobSpec.ServerOptimizer"/>.</summary>
    public required string Optimizer { get; init; }

    /// <summary>The peak learning rate, after the warm-up.</summary>
    public double LearningRate { get; init; }

    /// <summary>The number of steps over which the learning rate rises linearly, 0 or more.</summary>
    public int WarmupSteps { get; init; }

    /// <summary>
    /// The curve of the learning rate after the warm-up: <c>none</c>, <c>linear</c>, <c>cosine</c>, <c>trapezoid</c>,
    /// <c>tapered-trapezoid</c>, or <c>custom</c> for that of a registered workload. A trapezoid holds the rate for 30% of the steps, and
    /// then lowers it linearly to 0. A tapered trapezoid also lowers it with the square root of the step, from step 250 on.
    /// </summary>
    public required string LrDecay { get; init; }

    /// <summary>The number of samples in an optimizer step, over all workers.</summary>
    public int BatchSize { get; init; }

    /// <summary>The mean number of tokens in a full batch of a language model; null for other models.</summary>
    public long? TokensPerStep { get; init; }

    /// <summary>The number of micro-batches into which a worker splits its share of a batch, 1 or more.</summary>
    public int GradientAccumulation { get; init; }

    /// <summary>The number of passes over the training data; null if a budget of tokens or samples sets the length.</summary>
    public int? Epochs { get; init; }

    /// <summary>The number of optimizer steps unless validation stops the run early; null until the size of the data is known.</summary>
    public long? Steps { get; init; }

    /// <summary>The weight decay; null for the optimizer's default, which is 0.01 for AdamW and Muon, and otherwise 0.</summary>
    public double? WeightDecay { get; init; }

    /// <summary>The norm to which gradients are clipped; null for no clipping.</summary>
    public double? MaxGradientNorm { get; init; }

    /// <summary>The precision, as in <see cref="JobSpec.Precision"/>. Only a job on GPUs has this field.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Precision { get; init; }

    /// <summary>The backend, as in <see cref="JobSpec.Backend"/>. Only a job with several workers on GPUs has this field.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Backend { get; init; }

    /// <summary>
    /// The maximum number of rounds. Only a federation has this field. Its steps and epochs are those of one client in one round.
    /// </summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public int? Rounds { get; init; }

    /// <summary>The algorithm with any parameter, such as <c>fedadam:0.003</c>. Only a federation has this field.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Strategy { get; init; }

    /// <summary>
    /// The source of each value, by its name in JSON: <c>option</c>, <c>default</c>, <c>stored</c>, or the reason for an adjustment. A
    /// value is <c>stored</c> if a resumed or repeated run keeps it although the default differs.
    /// </summary>
    public IReadOnlyDictionary<string, string> Sources { get; init; } = FrozenDictionary<string, string>.Empty;

    /// <summary>The recipe that the plan was made from; null in a plan that was read from JSON.</summary>
    internal RecipeChoice? Choice { get; init; }

    /// <summary>The arguments that fix the job's defaults at the plan's values when they are added to its command.</summary>
    internal IReadOnlyList<string> Arguments { get; init; } = [];

    /// <summary>The number of epochs that the trainer is asked for. A budget may end the last one early.</summary>
    internal int EpochLimit { get; init; } = 1;

    /// <summary>The number of samples after which training ends; null if the epochs decide.</summary>
    internal long? SampleBudget { get; init; }

    /// <summary>The steps of all epochs or tokens, whatever option ends the run earlier; null like <see cref="Steps"/>.</summary>
    internal long? ScheduledSteps { get; init; }

    internal TrainingPlan WithSteps(long steps, string reason) =>
        this with { Steps = steps, Sources = new OrderedDictionary<string, string>(Sources) { ["steps"] = reason } };

    /// <summary>Returns the number of steps in an epoch of so many samples.</summary>
    internal long CountBatches(long samples) => (samples + BatchSize - 1) / BatchSize;
}
