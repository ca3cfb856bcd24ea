using Skein.Data.Prediction;

namespace Skein.Data.Tests;

/// <summary>The expected metrics are scikit-learn's.</summary>
public sealed class EvaluationTests
{
    private static readonly Target Binary = new("y") { Labels = ["0", "1"], Shares = [0.9, 0.1] };

    [Fact]
    public void Two_classes_with_tied_scores()
    {
        Evaluation evaluation = OfScores([0.1f, 0.4f, 0.35f, 0.8f, 0.8f, 0.6f, 0.2f, 0.35f, 0.9f, 0.05f], [0, 0, 1, 1, 0, 1, 0, 0, 1, 0]);

        AssertMetrics([0.8, 0.833333, 0.747024, 0.75], evaluation.Metrics());
        AssertMetrics([0.6, 0.5, 0.4, 0], evaluation.BaselineMetrics());
        Assert.Equal([[5, 1], [1, 3]], EvaluationCharts.Of(evaluation)!.Confusion);
    }

    [Fact]
    public void Three_classes_are_macro_averaged()
    {
        var evaluation = new Evaluation(new("y") { Labels = ["a", "b", "c"] });
        evaluation.Add(
            [.7f, .2f, .1f, .3f, .4f, .3f, .2f, .5f, .3f, .1f, .1f, .8f, .5f, .3f, .2f, .4f, .35f, .25f, .3f, .3f, .4f],
            [0, 1, 2, 2, 1, 0, 2]);

        AssertMetrics([0.714286, 0.836111, 0.733333, 0.7], evaluation.Metrics());
    }

    [Fact]
    public void Regression_is_compared_with_the_training_mean()
    {
        var evaluation = new Evaluation(new("y") { Center = 2 });
        evaluation.Add([2.5f, 0, 2, 8], [3, -0.5, 2, 7]);

        AssertMetrics([0.612372, 0.5, 0.948608], evaluation.Metrics());
        Assert.Equal(8.5 / 4, evaluation.BaselineMetrics()["mae"]);
    }

    [Fact]
    public void Unknown_labels_count_as_wrong_and_a_single_class_has_no_auc()
    {
        Evaluation evaluation = OfScores([0.1f, 0.2f], [0, -1]);

        Assert.Equal((0.5, 1), (evaluation.Metrics()["accuracy"], evaluation.RowsWithUnknownLabel));
        Assert.DoesNotContain("auc", evaluation.Metrics().Keys);
    }

    [Theory]
    [InlineData(0.3f, 0.2f)]
    [InlineData(0.9f, null)]
    public void A_threshold_is_set_only_if_the_most_probable_class_misses_the_rare_one(float rareScore, float? expected)
    {
        double[] truth = [.. Enumerable.Range(0, 100).Select(static row => row < 10 ? 1.0 : 0)];

        Target tuned = OfScores([.. truth.Select(label => label == 1 ? rareScore : 0.1f)], truth).TuneThreshold();

        Assert.Equal(expected ?? -1, tuned.Threshold ?? -1, 1e-6);
    }

    private static Evaluation OfScores(float[] scores, double[] truth)
    {
        var evaluation = new Evaluation(Binary);
        evaluation.Add([.. scores.SelectMany(static score => (float[])[1 - score, score])], truth);
        return evaluation;
    }

    private static void AssertMetrics(double[] expected, IReadOnlyDictionary<string, double> metrics) =>
        Assert.Equal(expected, metrics.Values.Select(static value => Math.Round(value, 6)));
}
