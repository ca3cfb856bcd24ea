using Skein.Data.Preprocessing;
using Skein.Workloads.Trees;
using static TorchSharp.torch;

namespace Skein.Workloads.Blending;

/// <summary>
/// Ridge or logistic regression, solved to convergence for ever weaker L2 penalties until the validation loss stops falling. A model that
/// continues an earlier one is penalized for leaving that one's weights.
/// </summary>
internal sealed class LinearCandidate() : Candidate("linear", cost: 1)
{
    // A linear model gains little from more rows than this, so one rank fits a sample.
    private const int MostRows = 50_000, MostValues = 1 << 23, FewestRows = 256;

    // Beyond this many values in a row, the eigenvectors cost more than they save.
    private const int MostRotated = 1024;
    private const int Penalties = 14, PenaltyFactor = 4;
    private const double LeastImprovement = 1e-4;

    public override int? SampleRows(TablePreprocessor preprocessor) => Math.Clamp(MostValues / preprocessor.Width, FewestRows, MostRows);

    public override nn.Module<Tensor, Tensor> Create(TablePreprocessor preprocessor) => new RidgeModel(preprocessor);

    public override void Inherit(nn.Module model, TablePreprocessor preprocessor, nn.Module earlier, TablePreprocessor kept) =>
        ((RidgeModel)model).Inherit(preprocessor, (RidgeModel)earlier, kept);

    public override void Fit(nn.Module<Tensor, Tensor> model, MemberFit fit)
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        var ridge = (RidgeModel)model;
        int most = SampleRows(fit.Preprocessor)!.Value;
        (Tensor Features, Tensor Labels) rows = Sample(fit.Training);
        if (!fit.IsContinued) ridge.Standardize(rows.Features);

        // A rotation leaves the penalty as it is. In the principal axes, a diagonal preconditioner undoes any collinearity.
        Tensor values = ridge.Design(rows.Features).Values.to(float64), mean = values.mean([0]), centered = values - mean;
        Tensor? axes = values.shape[1] is > 0 and <= MostRotated ? linalg.eigh(centered.t().mm(centered), 'L').Item2 : null;
        RidgeProblem training = ProblemOf(rows), validation = ProblemOf(Sample(fit.Validation));
        (Tensor ofValues, Tensor ofIds, Tensor ofBias) = training.Divide(Search(training, validation, fit));
        if (axes is not null) ofValues = ofValues.mm(axes.t());
        ridge.Add(ofValues, ofIds, ofBias - ofValues.mv(mean));

        (Tensor Features, Tensor Labels) Sample(TreeRows all) => all.Gather([.. all.Spread(Math.Min(all.Count, most))]);

        RidgeProblem ProblemOf((Tensor Features, Tensor Labels) batch)
        {
            (Tensor own, Tensor ids, long count) = ridge.Design(batch.Features);
            return new(axes is null ? own - mean : (own - mean).mm(axes), ids, (int)count, ridge.call(batch.Features), batch.Labels);
        }
    }

    // Each solution starts from the last. The first is always completed, so that even the shortest time limit leaves a model.
    private static float[] Search(RidgeProblem training, RidgeProblem validation, MemberFit fit)
    {
        float[] weights = new float[training.Size], best = new float[training.Size];
        double least = double.PositiveInfinity;
        float penalty = training.Rows;
        for (int step = 0, failures = 0; step < Penalties && failures < 2 && !IsLate(step); step++, penalty /= PenaltyFactor)
        {
            float[] curvatures = training.Curvatures(penalty);
            Lbfgs.Minimize((point, gradient) => training.Objective(point, penalty, gradient), weights, curvatures, () => IsLate(step));
            double loss = validation.Loss(weights, []);
            failures = loss < least * (1 - LeastImprovement) ? 0 : failures + 1;
            if (!(loss < least)) continue;
            least = loss;
            weights.CopyTo(best, 0);
        }

        return best;

        bool IsLate(int step) => step > 0 && fit.TimeUsed() >= 1;
    }
}
