using System.Text.Json;
using Skein.Federated;
using Skein.Jobs.Federated.Scoring;

namespace Skein.Jobs.Federated.Trees;

/// <summary>The rules of <c>--model trees</c> that simulations, coordinators and devices share.</summary>
/// <remarks>
/// Trees refuse differential privacy because histograms get no noise, and a site whose policy requires noise does not take part. They
/// refuse the options of rounds and local training because there are no updates to average, and those of site selection because every site
/// takes part in every split. The refused objectives would need more than sums.
/// <para>
/// Those objectives are <c>regression_l1</c>, <c>quantile</c> and <c>mape</c>. <c>boost_from_average=false</c> and edge devices are refused
/// too. The defaults are <c>max_bin=63</c> and, unless <c>max_depth</c> is set, <c>num_leaves=8</c>, because each leaf takes one round trip
/// and these two options decide the traffic. Every site needs two training rows, and may have only one class. With bagging or GOSS, each
/// site samples its own rows. Training stops early, and keeps the best round, if the sites have at least 30 validation rows in all. Another
/// <c>--trees</c> needs <c>--new-run</c>.
/// </para>
/// </remarks>
internal static class TreeFederation
{
    public const string Model = "trees";

    // The usual share of the rows that the scored model has fitted. More rows support more rounds.
    private const double FittedShare = 0.72;

    private static readonly JsonSerializerOptions Json = new(JsonSerializerDefaults.Web)
    {
        RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true,
    };

    /// <summary>Refuses the options that mean nothing for trees, or promise what they cannot keep.</summary>
    /// <exception cref="UsageException">The job has one.</exception>
    public static void Check(FederatedJob job)
    {
        string? noise = job.Privacy switch
        {
            { TargetEpsilon: not null } => "--target-epsilon",
            { NoiseMultiplier: not null } => "--noise-multiplier",
            { Scope: not null } => "--privacy",
            _ => null,
        };
        Refuse(noise, "their histograms get no noise, so there is no differential privacy. Use --secure-aggregation, or --model mlp");
        Refuse(Given("--rounds"), "set the rounds of boosting with --trees");
        Refuse(Given("--learning-rate"), "pass --tree-option learning_rate=RATE");
        Refuse(
            job.Lora is not null ? "--lora"
                : Given("--local-epochs", "--batch-size", "--optimizer", "--weight-decay", "--max-gradient-norm"),
            "they take no gradient steps, and are configured by --trees and --tree-option");
        Refuse(
            job.Strategy != FederatedJob.DefaultStrategy ? $"--strategy {job.Strategy}"
                : Given("--compression", "--model-compression", "--max-client-weight"),
            "the sites add up exact histograms, and send no updates");
        Refuse(
            job.Fraction < 1 ? "--fraction"
                : Given("--over-selection", "--dropout", "--selection", "--speeds", "--availability", "--local-work"),
            "every site takes part in every split");

        string? Given(params string[] options) => Array.Find(options, job.Spec.Has);

        static void Refuse(string? option, string reason)
        {
            if (option is not null) throw new UsageException($"{option} cannot be used with --model trees: {reason}");
        }
    }

    /// <summary>Returns the learner of <c>--refit</c>, given the scored model's last round.</summary>
    public static IFederatedLearner PlanRefit(IFederatedLearner learner, LearnerRound last)
    {
        int rounds = (int)Math.Round(last.Best / FittedShare);
        return learner.WithRounds(Math.Clamp(rounds, 1, learner.MaxRounds(stopsEarly: last.StoppingLoss is not null)));
    }

    public static byte[] Serialize(TreeRecord record) => JsonSerializer.SerializeToUtf8Bytes(record, Json);

    /// <exception cref="FederatedException">It is not a record.</exception>
    public static TreeRecord Parse(byte[] record) => ForeignJson.ParseOrNull<TreeRecord>(record, Json)
        ?? throw new FederatedException("a round of the trees cannot be read: use the same version of Skein at all parties");
}

/// <summary>What the sites have their coordinator store: a round, or in the end the two sums of <see cref="PooledScoring"/>.</summary>
internal sealed record TreeRecord(LearnerRound? Round, long[]? Calibration = null, long[]? Score = null);
