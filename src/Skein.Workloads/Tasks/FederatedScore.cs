namespace Skein.Workloads.Tasks;

/// <summary><see cref="LearningTask.Score"/> in two halves, between which a federation adds up the parties' sums.</summary>
/// <param name="Length">The number of sums.</param>
/// <param name="Sum">Returns the sums over one party's rows.</param>
/// <param name="Finish">Returns the score of a model, from the number of all rows and the total sums.</param>
internal sealed record FederatedScore(
    int Length, Func<ScoreContext, double[]> Sum, Func<ModelDescription, long, double[], TaskScore> Finish)
{
    /// <summary>Lists the classes that each sample has, with one of its rows, so that a class of few groups gets a warning.</summary>
    public Func<InMemoryDataset, IEnumerable<(int Row, int Class)>> ListClasses { get; init; } = static _ => [];

    /// <summary>The number of sums, from the first, that are whole numbers. Those take far less space in a message.</summary>
    public int Counts { get; init; }

    /// <summary>How the parties choose the model's threshold; null if it has none.</summary>
    public FederatedThreshold? Threshold { get; init; }

    /// <summary>Returns the keys of so many scored samples of a party.</summary>
    public static RowKeys CollectKeys(ScoreContext context, int samples)
    {
        int[]? units = context.Blocks?.Select(static block => (int)block).ToArray();
        return new(new short[samples], units) { Seen = context.Seen };
    }

    /// <summary>Returns the total loss of the scored rows, given the mean loss of a batch.</summary>
    public static double SumLosses(ScoreContext context, Func<Tensor, Tensor, Tensor> loss)
    {
        using var noGradient = no_grad();
        double sum = 0;
        foreach (int[] batch in Enumerable.Range(0, context.Rows.Count).Chunk(InMemoryDataset.SourceBatch))
        {
            using var scope = NewDisposeScope();
            (Tensor features, Tensor labels) = context.Rows.Gather([.. batch], CPU);
            sum += batch.Length * loss(context.Model.call(features), labels).item<float>();
        }

        return sum;
    }
}

/// <summary>Chooses a threshold from counts that a federation adds up over its parties' validation rows.</summary>
/// <param name="Length">The number of counts.</param>
/// <param name="Count">Returns the counts over some rows of one party.</param>
/// <param name="AreTooFew">Returns whether the total counts need those of the training rows too.</param>
/// <param name="Choose">Returns the threshold for the total counts.</param>
/// <param name="Apply">Returns a description with a threshold.</param>
internal sealed record FederatedThreshold(
    int Length, Func<ScoreContext, double[]> Count, Func<double[], bool> AreTooFew, Func<double[], float> Choose,
    Func<ModelDescription, float, ModelDescription> Apply);
