using Skein.Data.Preprocessing.Encoders;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Blending;

/// <summary>
/// Ridge or logistic regression, solved to convergence for ever weaker L2 penalties until the validation loss stops falling. A model that
/// continues an earlier one is penalized for leaving that one's weights.
/// </summary>
/// <param name="isPlain">
/// Whether it reads only the untransformed numbers, as least squares does. It then extrapolates along a straight line.
/// </param>
internal sealed class LinearCandidate(bool isPlain) : Candidate(isPlain ? "least-squares" : "linear", cost: 1)
{
    // A linear model gains little from more rows than this, so one rank fits a sample.
    private const int MaxRows = 50_000, MaxValues = 1 << 23, FewestRows = 256;

    // Beyond this many values in a row, the eigenvectors cost more than they save.
    private const int MaxRotated = 1024;
    private const int Penalties = 14, PenaltyFactor = 4;
    private const double MinImprovement = 1e-4;

    // New values count up to so many times as far from the mean as any in training, so a typo cannot ruin a prediction.
    private const int Reach = 2, PlainReach = 10;

    public override bool Joins(TablePreprocessor preprocessor) => !isPlain
        || (!preprocessor.Target.IsClassification && preprocessor.Columns.Any(IsSquashed));

    public override string? WhyNot(TablePreprocessor preprocessor) => CheckWeights(CountWeightBytes(preprocessor));

    public override int? SampleRows(TablePreprocessor preprocessor) => Math.Clamp(MaxValues / preprocessor.Width, FewestRows, MaxRows);

    public override MemoryNeed EstimateMemory(EncodedTable table, MemoryUse use)
    {
        // One scope holds every float64 tensor of a design. It is built for the scales, the axes, and the offsets and values of both
        // problems. The solver keeps the logits and their gradients.
        const int Designs = 6, TensorsPerDesign = 5, LogitCopies = 3;
        TablePreprocessor preprocessor = table.Preprocessor;
        double rows = Math.Min(table.TrainingRows, SampleRows(preprocessor)!.Value);
        double design = Designs * TensorsPerDesign * sizeof(double) * FeatureLayout.CountNumbers(preprocessor);
        double perRow = design + (sizeof(float) * (preprocessor.Width + (LogitCopies * preprocessor.Target.Width)));
        return MemoryNeed.Perhaps((rows * perRow) + (Lbfgs.Vectors * CountWeightBytes(preprocessor)));
    }

    public override double EstimateOnnxBytes(EncodedTable table) => CountWeightBytes(table.Preprocessor);

    public override nn.Module<Tensor, Tensor> Create(TablePreprocessor preprocessor) => new RidgeModel(preprocessor);

    public override void Inherit(nn.Module model, TablePreprocessor preprocessor, nn.Module earlier, TablePreprocessor kept) =>
        ((RidgeModel)model).Inherit(preprocessor, (RidgeModel)earlier, kept);

    public override void Fit(nn.Module<Tensor, Tensor> model, MemberFit fit)
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        var ridge = (RidgeModel)model;
        int max = SampleRows(fit.Preprocessor)!.Value;
        (Tensor Features, Tensor Labels) rows = Sample(fit.Training);
        if (!fit.IsContinued) ridge.Standardize(rows.Features, isPlain ? PlainReach : Reach);
        Tensor values = ridge.Design(rows.Features).Values.to(float64), mean = values.mean([0]);
        Tensor used = UsedValues(fit.Preprocessor, (int)values.shape[1]), centered = (values - mean) * used;

        // A rotation leaves the penalty as it is. In the principal axes, a diagonal preconditioner undoes any collinearity.
        Tensor? axes = values.shape[1] is > 0 and <= MaxRotated ? linalg.eigh(centered.t().mm(centered), 'L').Item2 : null;
        RidgeProblem training = ProblemOf(rows), validation = ProblemOf(Sample(fit.Validation));
        (Tensor ofValues, Tensor ofIds, Tensor ofBias) = training.Divide(Search(training, validation, fit));
        ofValues = (axes is null ? ofValues : ofValues.mm(axes.t())) * used;
        ridge.Add(ofValues, ofIds, ofBias - ofValues.mv(mean));

        (Tensor Features, Tensor Labels) Sample(TreeRows all) => all.Gather([.. all.Spread(Math.Min(all.Count, max))]);

        RidgeProblem ProblemOf((Tensor Features, Tensor Labels) batch)
        {
            (Tensor own, Tensor ids, long count) = ridge.Design(batch.Features);
            own = (own - mean) * used;
            (Tensor labels, Tensor? weights) = RowLabels.Split(batch.Labels, fit.Preprocessor.Target);
            return new(axes is null ? own : own.mm(axes), ids, (int)count, ridge.call(batch.Features), labels, weights);
        }
    }

    private static double CountWeightBytes(TablePreprocessor preprocessor) =>
        sizeof(float) * LinearModel.SizeOf(preprocessor, readsNgrams: false).Parameters;

    private static bool IsSquashed(ColumnEncoder column) => column is NumberEncoder or VectorEncoder;

    // 1 for each value of the design that gets a weight, and 0 for the others. The flags of missing values always get one.
    private Tensor UsedValues(TablePreprocessor preprocessor, int count)
    {
        double[] used = [.. Enumerable.Repeat(1.0, count)];
        foreach (ColumnEncoder column in preprocessor.Columns.Where(column => isPlain && IsSquashed(column)))
        {
            Array.Clear(used, preprocessor.OffsetOf(column), RawFeatures.WidthOf(column));
        }

        return count == 0 ? ones(0, float64) : tensor(used);
    }

    // Each solution starts from the last. The first is always completed, so that even the shortest time limit leaves a model.
    private static float[] Search(RidgeProblem training, RidgeProblem validation, MemberFit fit)
    {
        float[] weights = new float[training.Size], best = new float[training.Size];
        double min = double.PositiveInfinity;
        float penalty = training.Rows;
        for (int step = 0, failures = 0; step < Penalties && failures < 2 && !IsLate(step); step++, penalty /= PenaltyFactor)
        {
            float[] curvatures = training.Curvatures(penalty);
            Lbfgs.Minimize((point, gradient) => training.Objective(point, penalty, gradient), weights, curvatures, () => IsLate(step));
            double loss = validation.Loss(weights, []);
            failures = loss < min * (1 - MinImprovement) ? 0 : failures + 1;
            if (!(loss < min)) continue;
            min = loss;
            weights.CopyTo(best, 0);
        }

        return best;

        bool IsLate(int step) => step > 0 && fit.TimeUsed() >= 1;
    }
}
