using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Jobs.Resolving.Plan;

namespace Skein.Jobs.Federated.Plan;

/// <summary>The <see cref="SizedRecipe"/>s, as pure functions of a job's options and sizes. Every device can run their plain SGD.</summary>
/// <remarks>
/// Small devices, and clients under <c>--privacy clients</c> or <c>updates</c>, send one full-batch gradient in each round. Under privacy,
/// it is clipped at half of <c>--clip</c>. The server runs <c>fedadam</c>, or <c>fednorm</c> for a linear model, for 100 rounds; with
/// <c>updates</c> or <c>--noise-multiplier</c>, for 20. Under <c>--privacy samples</c>, a linear model trains for 20 rounds of
/// <c>fedavg</c>, each with one epoch of about 16 steps. Images, pretrained models, anomaly detectors and workloads have the same recipe at
/// every size.
/// <para>
/// Under differential privacy, a recipe depends only on the options and the number of clients, and more noise lowers its learning rate. At
/// ε = 3, the default model becomes <c>mlp</c> from about 4,300 clients, or from as many samples at a single site with DP-SGD. Absent
/// devices shrink the steps of <c>fedavg</c>, so a coordinator warns when fewer than half of its <c>--clients</c> are connected.
/// </para>
/// <para>
/// <c>--strategy fedadam:RATE</c>, or <c>fednorm:RATE</c> for a linear model, tunes the server's learning rate without switching to the
/// classic recipe. Under <c>--privacy samples</c>, every strategy except <c>fedavg</c> selects the classic recipe.
/// </para>
/// </remarks>
internal static class TableRecipes
{
    public const string NetworkStrategy = "fedadam", LinearStrategy = "fednorm";

    // Stands for all rows of a client.
    private const int FullBatch = 1 << 16;

    private const int GradientRounds = 100;
    private const double NetworkServerRate = 0.01, LinearServerRate = 0.015;

    // A network's rate falls only slowly with the signal, since Adam already divides by the noise.
    private const double SignalExponent = 1 / 6.0;

    // The norm at which a client's gradient is clipped, if --clip is 1.
    private const double GradientNorm = 0.5;

    private const int PrivateStepsPerEpoch = 16;
    private const double PrivateDistance = 4;

    // Higher rates oscillate, sooner for a squared error.
    private const double MaxClassifierRate = 0.5, MaxRegressionRate = 0.2;

    /// <summary>Returns the default model. It is needed to read the data, so only declared sizes count.</summary>
    public static string ChooseModel(FederatedJob job, FederatedTask task) =>
        job.Privacy.Scope is not null && EstimateSignal(job, job.DeclaredSize) < NoiseRule.NetworkSignal ? task.SmallModel! : task.Model;

    public static SizedRecipe Create(FederatedJob job, string model, bool isLinear) =>
        job.Privacy.Scope == PrivacyScope.Samples ? CreateForPrivateSamples(job, model) : CreateForGradients(job, model, isLinear);

    /// <summary>Returns the expected batch size of DP-SGD for a linear model.</summary>
    public static int ChoosePrivateBatch(FederationSize size) => (int)Math.Max(1, Math.Ceiling((size.Samples ?? 1) / PrivateStepsPerEpoch));

    /// <summary>
    /// Each client sends one gradient, and the server keeps Adam's state (Reddi et al. 2021, "Adaptive federated optimization"). Adam
    /// divides by the size of the noisy mean, so its steps shrink neither with the clipping norm nor with the share of absent devices.
    /// </summary>
    private static SizedRecipe CreateForGradients(FederatedJob job, string model, bool isLinear)
    {
        bool isPrivate = job.Privacy.Scope is not null;
        double rate = isLinear ? LinearServerRate : NetworkServerRate;
        if (isPrivate && !isLinear) rate *= Math.Min(1, Math.Pow(EstimateSignal(job, job.Size) / NoiseRule.NetworkSignal, SignalExponent));
        // The noise of the steps adds up with the square root of their number. Only a linear model bears a higher rate in a short run.
        int fewestRounds = isLinear ? FederationDefaults.Usual.Rounds : GradientRounds;
        rate *= Math.Sqrt((double)GradientRounds / Math.Max(fewestRounds, CountRounds(job)));

        var local = new Hyperparameters(Epochs: 1, FullBatch, LocalTraining.Sgd, isPrivate ? 1 / GradientNorm : 1);
        string strategy = isLinear ? LinearStrategy : NetworkStrategy;
        var defaults = new FederationDefaults(ChooseRounds(job.Privacy), strategy, AdjustRate(job, rate));
        string assumption = job.Size.Samples is null ? " (assumed without --device-samples)" : "";
        string reason = isPrivate ? "the private recipe" : $"the recipe for small devices{assumption}";
        return new(model, local, defaults, reason) { StepsOnServer = true };
    }

    /// <summary>DP-SGD with large batches. The less noise there is, the further its steps may lead in all.</summary>
    private static SizedRecipe CreateForPrivateSamples(FederatedJob job, string model)
    {
        RunShape run = PlanRun(job, job.Size);
        double steps = (double)run.Rounds * job.Privacy.PlanRound(run, job.Size.Samples ?? 1).Steps;
        double rate = PrivateDistance * Math.Sqrt(EstimateSignal(job, job.Size)) / steps / (job.Privacy.Clip ?? 1);
        double max = job.Schema!.ToTarget().IsClassification ? MaxClassifierRate : MaxRegressionRate;
        rate = AdjustRate(job, double.MinNumber(rate, max));
        var local = new Hyperparameters(Epochs: 1, ChoosePrivateBatch(job.Size), LocalTraining.Sgd, rate);
        return new(model, local, FederationDefaults.Usual, "the private recipe");
    }

    // At a given noise multiplier, more rounds would spend more than the user expects. Local noise would outgrow the range of an update.
    private static int ChooseRounds(PrivacySettings privacy) =>
        privacy is { Scope: null or PrivacyScope.Clients, NoiseMultiplier: null } ? GradientRounds : FederationDefaults.Usual.Rounds;

    private static int CountRounds(FederatedJob job) => job.Spec.Rounds ?? ChooseRounds(job.Privacy);

    private static double EstimateSignal(FederatedJob job, FederationSize size) =>
        NoiseRule.EstimateSignal(job.Privacy, size, PlanRun(job, size));

    private static RunShape PlanRun(FederatedJob job, FederationSize size) =>
        new(CountRounds(job), job.Fraction, new(job.LocalEpochs ?? 1, job.BatchSize ?? ChoosePrivateBatch(size), LearningRate: 1));

    // Rounded, so that every platform stores the same value.
    private static double AdjustRate(FederatedJob job, double rate) =>
        Math.Max(1e-6, Math.Round(job.Spec.InitFrom is null ? rate : rate / PlanBuilder.ContinuingDivisor, 6));
}
