using Skein.Federated;
using Skein.Jobs.Resolving.Plan;

namespace Skein.Jobs.Federated.Plan;

/// <summary>Derives a federation's <see cref="TrainingPlan"/>: that of one client in one round, and the rounds.</summary>
internal static class FederatedPlan
{
    /// <exception cref="ArgumentException">The algorithm or a stored value is invalid.</exception>
    public static TrainingPlan Build(FederatedJob job, FederatedTask task)
    {
        var size = new JobSize((long)Math.Ceiling(job.Size.Samples ?? 0));
        JobSpec ofClient = job.Spec with { Epochs = job.LocalEpochs, LearningRate = job.ServerRate is null ? job.LearningRate : null };
        TrainingPlan local = PlanBuilder.Build(ClientRecipe.Choose(job, task), size, ofClient, new PlanLayout(DataWorkers: 1));

        FederationDefaults usual = FederationDefaults.FindUsual(job, task);
        bool isStrategyGiven = job.GivenStrategy is not null || job.ServerRate is not null;
        var sources = new OrderedDictionary<string, string>(local.Sources)
        {
            ["rounds"] = PlanBuilder.NameSource(job.Spec.Rounds is not null, job.Rounds == usual.Rounds),
            ["strategy"] = PlanBuilder.NameSource(isStrategyGiven, job.Strategy == usual.Strategy),
        };
        if (job.Sized is { } sized) sources["optimizer"] = $"{sized.Reason}, with the model {task.Model}";
        // --optimizer would replace a sized recipe by the classic one.
        string[] arguments = job.Sized is null ? PlanArguments.ListForClients(local, job.Spec) : [];
        return local with { Rounds = job.Rounds, Strategy = job.StrategyWithParameter, Sources = sources, Arguments = arguments };
    }

    /// <summary>Returns the plan with the algorithm's changes: <c>fedsgd</c> takes a single step.</summary>
    public static TrainingPlan BuildShown(FederatedJob job, FederatedTask task)
    {
        TrainingPlan plan = Build(job, task);
        LocalTraining asked = ToLocalTraining(plan);
        LocalTraining local = job.CreateAlgorithm(clients: 1).Configure(asked);
        if (local == asked) return plan;
        return plan.WithSteps(1, job.Strategy) with { Epochs = 1, EpochLimit = 1, BatchSize = local.BatchSize, Arguments = [] };
    }

    /// <exception cref="ArgumentException">Clients do not have the optimizer.</exception>
    public static LocalTraining ToLocalTraining(TrainingPlan plan) => new(plan.EpochLimit, plan.BatchSize, plan.LearningRate)
    {
        Optimizer = plan.Optimizer,
        WeightDecay = plan.WeightDecay,
        MaxGradientNorm = plan.MaxGradientNorm,
    };

    /// <summary>Warns if the clients are small devices, but train with the classic recipe.</summary>
    public static void WarnOfSmallDevices(FederatedJob job, FederatedTask task, FederationSize size)
    {
        if (task.SmallModel is null || job.Sized is not null || job.Privacy.Scope is not null || !size.IsFleet) return;
        string remedy = SizedRecipe.FindClassicOption(job) is { } option ? $"without {option}" : $"with --device-samples {size.Samples:0}";
        NoticeLog.Raise(NoticeCode.SmallDevices,
            $"the clients have about {size.Samples:0} rows each, from which the classic recipe learns little: start a new run {remedy} "
            + "to get the recipe for small devices");
    }

    /// <summary>The same for a coordinator, which learns the sizes from a round.</summary>
    public static void WarnOfSmallDevices(FederatedJob job, FederatedTask task, FederatedRound round, LocalTraining local)
    {
        if (round.Samples == 0 || NoticeLog.All.Any(static notice => notice.Kind == NoticeCode.SmallDevices)) return;
        int epochs = job.CreateAlgorithm(clients: 1).Configure(local).Epochs;
        WarnOfSmallDevices(job, task, new((int)(round.Selected / job.Fraction), (double)round.Samples / epochs / round.Arrived));
    }
}
