using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.Training.Data;
using Skein.Workloads.Blending;
using Skein.Workloads.Trees;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>The parts of <c>--model auto</c>.</summary>
public sealed class BlendingTests
{
    private static readonly Target Number = new("y");

    [Fact]
    public void Independent_errors_are_weighted_by_their_inverse_variances_and_a_useless_model_is_dropped()
    {
        var random = new Random(1);
        float[] labels = [.. Enumerable.Range(0, 20_000).Select(_ => random.NextSingle() * 10)];

        double[] weights = BlendWeights.Choose([Noisy(1), Noisy(2), new float[labels.Length]], new(Number, labels), ReadingGroup.Alone);

        Assert.Equal([0.8, 0.2, 0], weights);

        float[] Noisy(float size) => Array.ConvertAll(labels, label => label + (size * (random.NextSingle() - 0.5f)));
    }

    [Theory]
    [InlineData(10, 0.5)]
    [InlineData(100_000, 1)]
    public void A_small_advantage_counts_only_if_many_rows_show_it(int rows, double expected)
    {
        float[][] outputs = [[.. Enumerable.Repeat(1f, rows)], [.. Enumerable.Repeat(1.02f, rows)]];
        Assert.Equal(expected, BlendWeights.Choose(outputs, new(Number, new float[rows]), ReadingGroup.Alone)[0]);
    }

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void The_solver_reaches_the_minimum_that_LibTorch_differentiates(int outputs)
    {
        const float Penalty = 0.5f;
        using var scope = NewDisposeScope();
        var random = new Random(1);
        Tensor values = Draw(4), offsets = Draw(outputs), ids = (Draw(2) * 6).to(int64) - 1, labels = Draw(1).squeeze(1);
        if (outputs > 1) labels = (labels * outputs).to(int64);
        var problem = new RidgeProblem(values, ids, 5, offsets, labels);
        var weights = new float[problem.Size];

        Lbfgs.Minimize((point, slope) => problem.Objective(point, Penalty, slope), weights, problem.Curvatures(Penalty), () => false);

        Assert.True(SlopeAt(weights) < 0.02 * SlopeAt(new float[problem.Size]));

        Tensor Draw(int columns) => tensor(Array.ConvertAll(new float[200 * columns], _ => random.NextSingle())).reshape(200, columns);

        double SlopeAt(float[] point)
        {
            (Tensor ofValues, Tensor ofIds, Tensor ofBias) = problem.Divide(point);
            Tensor[] parts = [.. new[] { ofValues, ofIds, ofBias }.Select(static part => part.to(float32).requires_grad_())];
            Tensor counts = nn.functional.one_hot(ids + 1, 6).sum(1).narrow(1, 1, 5).to(float32);
            Tensor scores = offsets + values.mm(parts[0].t()) + counts.mm(parts[1]) + parts[2];
            Tensor loss =
                outputs == 1 ? (scores.squeeze(1) - labels).square().sum() / 2 : nn.functional.cross_entropy(scores, labels) * 200;
            (loss + ((parts[0].square().sum() + parts[1].square().sum()) * Penalty / 2)).backward();
            return parts.Max(static part => part.grad!.abs().max().item<float>());
        }
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Splits_keep_groups_together_or_validate_on_later_rows(bool isByTime)
    {
        int[] groups = [.. Enumerable.Range(0, 100).Select(static row => row % 20)];
        double[] times = [.. Enumerable.Range(0, 100).Select(static row => row * 37.0 % 100)];
        using var rows = new InMemoryDataset(zeros(100, 1), zeros(100));
        using var test = new InMemoryDataset(zeros(1, 1), zeros(1));
        RowKeys keys = isByTime ? new(new short[100], Times: times) : new(new short[100], groups, HasGroups: true);
        var audit = SplitAudit.OfTable(new(_ => keys));
        var data = new Workloads.TrainingData(rows, test) { Validation = new(test), Target = Number, Audit = audit };

        using var splits = new BlendSplits(data, width: 1, seed: 0, keepsValidation: false, ReadingGroup.Alone);

        Assert.Equal((isByTime ? 1 : 5, isByTime ? 10 : 100), (splits.All.Count, splits.Rows.Labels.Length));
        foreach ((TreeRows training, TreeRows validation) in splits.All)
        {
            if (isByTime) Assert.True(training.Indices!.Max(row => times[row]) < validation.Indices!.Min(row => times[row]));
            else Assert.Empty(training.Indices!.Select(row => groups[row]).Intersect(validation.Indices!.Select(row => groups[row])));
        }
    }
}
