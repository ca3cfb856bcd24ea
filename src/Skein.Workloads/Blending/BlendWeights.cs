using System.Numerics.Tensors;

namespace Skein.Workloads.Blending;

/// <summary>
/// Chooses the weights of a blend in twentieths, as ensemble selection does (Caruana et al. 2004, "Ensemble selection from libraries of
/// models"). Few validation rows rank models unreliably, so the search starts from equal weights and is penalized for leaving them.
/// </summary>
internal static class BlendWeights
{
    private const int Units = 20;

    // In units of log-likelihood, for each squared difference from an equal weight.
    private const double Shrinkage = 6;

    /// <summary>Returns weights that add up to 1. A model that does not help gets exactly 0.</summary>
    /// <param name="outputs">Each model's logits or standardized numbers for the same rows.</param>
    /// <param name="rows">Those rows.</param>
    /// <param name="peers">The ranks, which divide the moves of the search.</param>
    public static double[] Choose(IReadOnlyList<float[]> outputs, HeldOutLabels rows, ReadingGroup peers)
    {
        int count = outputs.Count;
        int[] units = [.. Enumerable.Range(0, count).Select(model => (Units + model) / count)];
        for (double min = Costs([units])[0]; ;)
        {
            int[][] moves =
            [
                .. from giver in Enumerable.Range(0, count)
                   from taker in Enumerable.Range(0, count)
                   where giver != taker && units[giver] > 0
                   select units.Select((own, model) => own + (model == taker ? 1 : model == giver ? -1 : 0)).ToArray(),
            ];
            (double Cost, int[] Units)[] better = [.. Costs(moves).Zip(moves).Where(move => move.First < min)];
            if (better.Length == 0) return WeightsOf(units);
            (min, units) = better.MinBy(static move => move.Cost);
        }

        double[] Costs(int[][] all) => peers.Concat(Array.ConvertAll(peers.ShareOf(all), Cost));

        // The first term is the negative log-likelihood of normal errors of unknown variance.
        double Cost(int[] shares)
        {
            double[] weights = WeightsOf(shares);
            return (rows.EffectiveRows / 2 * Math.Log(Loss(Mix(outputs, weights), rows) + 1e-12))
                + (Shrinkage * weights.Sum(weight => Math.Pow(weight - (1.0 / count), 2)));
        }

        static double[] WeightsOf(int[] shares) => Array.ConvertAll(shares, static share => (double)share / Units);
    }

    /// <summary>Returns the weighted sum of the models' outputs.</summary>
    public static float[] Mix(IReadOnlyList<float[]> outputs, double[] weights)
    {
        var sum = new float[outputs[0].Length];
        foreach ((float[] own, double weight) in outputs.Zip(weights)) TensorPrimitives.MultiplyAdd(own, (float)weight, sum, sum);
        return sum;
    }

    // Any metric takes the place of the variance.
    private static double Loss(float[] outputs, HeldOutLabels rows) => rows.Target.Metric switch
    {
        null or "rmse" or "r2" => rows.SquaredError(outputs),
        "mae" => Math.Pow(rows.Error(outputs), 2),
        _ => rows.Error(outputs),
    };
}
