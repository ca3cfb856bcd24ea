using Skein.ParameterServer;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>Fits a job's recipe to the optimizer that its parameter servers run.</summary>
internal static class ServerRecipe
{
    private const string AdamW = "adamw";

    /// <summary>Returns the name of the servers' optimizer, without its settings.</summary>
    public static string NameOptimizer(TrainOptions job) => job.Spec.ServerOptimizer?.Split(',')[0] ?? job.Optimizer;

    /// <summary>Returns the job with the default learning rate and weight decay that suit the servers' optimizer.</summary>
    /// <exception cref="UsageException">Two options set the weight decay.</exception>
    public static TrainOptions Adapt(TrainOptions job)
    {
        JobSpec spec = job.Spec;
        if (spec.WeightDecay is not null && spec.ServerOptimizer?.Contains("weight-decay", StringComparison.Ordinal) == true)
        {
            throw new UsageException($"--weight-decay and --server-optimizer {spec.ServerOptimizer} both set the weight decay: keep one");
        }

        string optimizer = NameOptimizer(job);
        Hyperparameters defaults = job.Defaults!;
        if (spec is { ServerOptimizer: not null, LearningRate: null })
        {
            job = job with { LearningRate = OptimizerChoice.LearningRateOf(optimizer, defaults) };
        }

        // A decoupled weight decay would be far too strong as another optimizer's L2 penalty.
        bool replacesAdamW = job.HasOwnData && OptimizerChoice.DecouplesDecay(defaults.Optimizer) && optimizer != AdamW;
        return replacesAdamW ? job with { Defaults = defaults with { WeightDecay = spec.WeightDecay ?? 0 } } : job;
    }

    /// <summary>Returns the recipe's weight decay, or else the optimizer's default.</summary>
    public static double FindWeightDecay(TrainOptions job) =>
        job.Defaults!.WeightDecay ?? ServerOptimizerOptions.Parse(NameOptimizer(job)).WeightDecay;

    /// <summary>Returns the job with the defaults of the releases whose servers had neither AdamW nor clipping.</summary>
    public static TrainOptions ReduceAsReleased(TrainOptions job)
    {
        bool usesAdam = job is { HasOwnData: true, Optimizer: AdamW, Spec.Optimizer: null };
        return job with
        {
            Optimizer = usesAdam ? "adam" : job.Optimizer,
            Defaults = job.Defaults! with { MaxGradientNorm = job.Spec.MaxGradientNorm },
        };
    }
}
