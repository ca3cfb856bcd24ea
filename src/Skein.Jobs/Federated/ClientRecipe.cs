using Skein.Federated;
using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>How a federation's clients train unless options say otherwise. A simulation's <c>job.json</c> repeats it.</summary>
/// <param name="Settings">The job's optimizer, and the defaults that go with it. The epochs are those of one round.</param>
/// <param name="Values">The same as resolved values.</param>
internal sealed record ClientRecipe(Hyperparameters Settings, ResolvedValues Values)
{
    /// <exception cref="ArgumentException">The algorithm or a stored value is invalid.</exception>
    public static ClientRecipe Choose(FederatedJob job, FederatedTask task)
    {
        ResolvedJob.Check(job.Spec);
        var values = new ResolvedValues();
        values.Follow(job.Spec.Resolved);
        string?[] conditions =
        [
            task.Name, task.Model, job.Strategy, job.Optimizer, $"{job.Privacy.Scope}", job.Lora is null ? null : "--lora",
            .. job.Spec.Set ?? [],
        ];
        ResolvedGroup recipe = values.Open("recipe", conditions);
        ResolvedGroup rate = values.Open("rate", conditions);

        bool needsSgd = AlgorithmChoice.Create(job.Strategy, clients: 1).NeedsSgd is not null;
        string optimizer = job.Optimizer ?? (needsSgd ? LocalTraining.Sgd : recipe.Choose("optimizer", task.DefaultOptimizer));
        LocalTraining usual = task.LocalDefaults(optimizer);
        Hyperparameters? custom = task.Custom?.DefaultsOf(task.Model);
        double? decay = custom is null ? usual.WeightDecay : custom.WeightDecay;
        // AdamW's decoupled weight decay would be far too strong as another optimizer's L2 penalty.
        if (custom?.Optimizer == "adamw" && optimizer != "adamw") decay = null;

        int epochs = recipe.Choose("local-epochs", usual.Epochs);
        int batchSize = recipe.Choose("batch-size", usual.BatchSize);
        var settings = new Hyperparameters(epochs, batchSize, optimizer, rate.Choose("learning-rate", usual.LearningRate))
        {
            WeightDecay = recipe.Choose("weight-decay", decay),
            MaxGradientNorm = recipe.Choose("max-gradient-norm", custom?.MaxGradientNorm),
        };
        return new(settings, values);
    }
}
