using static System.FormattableString;

namespace Skein.Federated.Server.Publishing;

/// <summary>Decides whether a model may replace the published one.</summary>
/// <remarks>
/// Within one run, a model passes if the devices' validation rows prefer it. It also passes if its test error is not above the 95% interval
/// of any model that the run has published, or above that model's score if it has no interval. The error is the RMSE, or else follows from
/// the first of Dice, mAP, the loss, AUC and accuracy that both models have. A model with an F1 of 0 never replaces one that found
/// something. A fleet's test rows give no score if they lack one of two classes.
/// <para>
/// If the published model has no score or another target, its own run replaces it at any time, and a later run replaces it with its final
/// model. Without <c>--publish-every</c>, only the final model is published, to edge devices, and it needs no score. The coordinator and
/// the sites then always save it in <c>model/</c>.
/// </para>
/// <para>
/// Before a later run has ended, its model passes if its test error is lower than the published model's. That run's final model passes if
/// its test error is at most 5% higher.
/// </para>
/// </remarks>
internal static class PublicationGate
{
    // Two trainings are scored on different rows. Without a margin, chance would withhold every other equally good retraining.
    private const double RetrainingMargin = 1.05;

    // The first that both models have decides. A regression's loss depends on the training's scale of the target.
    private static readonly string[] Metrics = ["rmse", "dice", "map_50", "loss", "auc", "accuracy"];

    /// <summary>Returns why the candidate is withheld; null to publish it.</summary>
    /// <param name="served">The published model.</param>
    /// <param name="candidate">The new one.</param>
    /// <param name="isFinal">Whether the candidate's training has ended.</param>
    /// <param name="isChosen">Whether devices have preferred it to its training's earlier models, on the same validation rows.</param>
    /// <param name="isStanding">Whether most devices may be absent, so that even a final model can lack its score and threshold.</param>
    public static string? FindObjection(Publication served, Publication candidate, bool isFinal, bool isChosen, bool isStanding)
    {
        bool isSameTraining = served.Model.Training == candidate.Model.Training;
        bool isSameModel = isSameTraining && served.Hash == candidate.Hash;
        IReadOnlyDictionary<string, double> before = served.Model.Metrics, after = candidate.Model.Metrics;
        string? metric = Array.Find(Metrics, name => before.ContainsKey(name) && after.ContainsKey(name));
        if (metric is null || served.Subject != candidate.Subject)
        {
            bool wasScored = Metrics.Any(before.ContainsKey);
            bool needsScore = isSameModel || (isStanding && wasScored && served.Subject == candidate.Subject);
            bool isTrusted = (isFinal && !needsScore) || (isSameTraining && !wasScored);
            return isTrusted ? null : $"it has no score that compares with that of model {served.Model.Number}";
        }

        // Neither the loss nor the AUC shows that too few rows were there to tune the threshold.
        bool findsNothing = after.GetValueOrDefault("f1", double.NaN) == 0 && before.GetValueOrDefault("f1") > 0;
        if (findsNothing) return $"it finds none of the positive test rows, unlike model {served.Model.Number}";

        if (isSameModel || (isSameTraining && isChosen)) return null;
        double error = ToError(metric, after[metric]);
        bool isGoodEnough = isSameTraining ? error <= served.Limits[metric]
            : isFinal ? error <= RetrainingMargin * ToError(metric, before[metric])
            : error < ToError(metric, before[metric]);
        if (isGoodEnough) return null;
        return Invariant($"its test {metric} is {after[metric]:G4}, and that of model {served.Model.Number} was {before[metric]:G4}");
    }

    /// <summary>Returns the <see cref="Publication.Limits"/> of a model, given its training's previous publication if any.</summary>
    /// <remarks>
    /// Few devices score each model, so one lucky score would withhold all later ones: the limit is the worse end of its interval. It never
    /// rises, or the models could get worse in small steps.
    /// </remarks>
    public static Dictionary<string, double> FindLimits(CandidateScore score, Publication? previous)
    {
        Dictionary<string, double> limits = [];
        foreach (string metric in Metrics.Where(score.Metrics.ContainsKey))
        {
            double[] plausible = [score.Metrics[metric], .. score.Intervals.GetValueOrDefault(metric, []).Where(double.IsFinite)];
            double own = plausible.Max(value => ToError(metric, value));
            limits[metric] = Math.Min(own, previous?.Limits.GetValueOrDefault(metric, own) ?? own);
        }

        return limits;
    }

    private static double ToError(string metric, double value) => metric is "rmse" or "loss" ? value : 1 - value;
}
