using Skein.Federated;
using Skein.Jobs.Resolving.Plan;

namespace Skein.Jobs.Federated.Plan;

/// <summary>How a federation's clients train unless options say otherwise. The job's resolved values repeat it.</summary>
/// <remarks>
/// <c>fedsgd</c>, <c>scaffold</c> and <c>fednova</c> require plain SGD. <c>--weight-decay</c> and <c>--max-gradient-norm</c> apply to each
/// local step, after the strategy has corrected the gradient. They are not part of differential privacy.
/// </remarks>
internal static class ClientRecipe
{
    /// <summary>Returns the job's optimizer, and the defaults that go with it. The epochs are those of one round.</summary>
    /// <exception cref="ArgumentException">The algorithm or a stored value is invalid.</exception>
    public static RecipeChoice Choose(FederatedJob job, FederatedTask task)
    {
        // A learner takes no gradient steps, so its run stores no recipe.
        ResolvedValues values = task.Learner is null ? job.Resolved : new();
        string?[] conditions =
        [
            task.Name, task.Model, job.Strategy, job.Optimizer, $"{job.Privacy.Scope}", job.Lora is null ? null : "--lora",
            job.Sized is null ? null : "sized", .. job.Spec.Set ?? [],
        ];
        ResolvedGroup recipe = values.Open("recipe", conditions);
        ResolvedGroup rate = values.Open("rate", conditions);

        bool needsSgd = job.CreateAlgorithm(clients: 1).NeedsSgd is not null;
        string usualOptimizer = job.Sized?.Local.Optimizer ?? task.DefaultOptimizer;
        string optimizer = job.Optimizer ?? (needsSgd ? LocalTraining.Sgd : recipe.Choose("optimizer", usualOptimizer));
        if (task.DefaultOptimizer != LocalTraining.Muon) OptimizerChoice.RefuseMuon(optimizer, "federated training of this model");
        Hyperparameters usual = job.Sized?.Local ?? FindClassic(task, optimizer);
        Hyperparameters chosen = usual with
        {
            Optimizer = optimizer,
            Epochs = recipe.Choose("local-epochs", usual.Epochs),
            BatchSize = recipe.Choose("batch-size", usual.BatchSize),
            LearningRate = rate.Choose("learning-rate", usual.LearningRate),
            WeightDecay = recipe.Choose("weight-decay", usual.WeightDecay),
            MaxGradientNorm = recipe.Choose("max-gradient-norm", usual.MaxGradientNorm),
        };

        var offered = new Recipe(usual, Decay: null);
        bool missesSized = job.Sized is null && task.SmallModel is not null && (job.Privacy.Scope is not null || job.Size.IsFleet);
        return new(new(offered), offered, offered with { Settings = chosen }, Stored: null)
        {
            WhyClassic = missesSized ? SizedRecipe.FindClassicOption(job) : null,
        };
    }

    private static Hyperparameters FindClassic(FederatedTask task, string optimizer)
    {
        LocalTraining usual = task.LocalDefaults(optimizer);
        Hyperparameters? custom = task.Custom?.DefaultsOf(task.Model);
        double? decay = custom is null ? usual.WeightDecay : custom.WeightDecay;
        // AdamW's decoupled weight decay would be far too strong as another optimizer's L2 penalty.
        if (OptimizerChoice.DecouplesDecay(custom?.Optimizer) && optimizer != "adamw") decay = null;

        return new(usual.Epochs, usual.BatchSize, optimizer, usual.LearningRate)
        {
            WeightDecay = decay,
            MaxGradientNorm = custom?.MaxGradientNorm ?? usual.MaxGradientNorm,
        };
    }
}
