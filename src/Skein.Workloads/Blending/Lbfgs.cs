using System.Numerics.Tensors;

namespace Skein.Workloads.Blending;

/// <summary>
/// Minimizes a smooth convex function by L-BFGS with a backtracking line search (Nocedal and Wright, "Numerical optimization", section
/// 7.2). TorchSharp's optimizer has neither a line search nor a preconditioner.
/// </summary>
internal static class Lbfgs
{
    /// <summary>About the number of vectors that a search holds: its history, and the points, steps and gradients.</summary>
    public const int Vectors = (2 * Memory) + 8;

    private const int Memory = 8, MaxIterations = 100, MaxHalvings = 20;
    private const double Tolerance = 1e-5, SufficientDecrease = 1e-4;

    /// <param name="objective">Returns the value at a point, 0 or more, and sets the gradient.</param>
    /// <param name="point">The start; receives the minimum.</param>
    /// <param name="curvatures">An estimate of the Hessian's diagonal, above 0.</param>
    /// <param name="isLate">Ends the search early.</param>
    public static void Minimize(Func<float[], float[], double> objective, float[] point, float[] curvatures, Func<bool> isLate)
    {
        List<(float[] Step, float[] Change, float Product)> history = [];
        float[] gradient = new float[point.Length], trial = new float[point.Length];
        double value = objective(point, gradient);
        for (int iteration = 0; iteration < MaxIterations && !isLate(); iteration++)
        {
            float[] step = Direction(gradient, curvatures, history), next = new float[point.Length];
            double expected = TensorPrimitives.Dot(gradient, step), reached;
            if (!(expected > Tolerance * value)) return;
            for (int halvings = 0; ; halvings++, expected /= 2)
            {
                TensorPrimitives.Subtract(point, step, trial);
                reached = objective(trial, next);
                if (reached <= value - (SufficientDecrease * expected)) break;
                if (halvings == MaxHalvings) return;
                TensorPrimitives.Multiply(step, 0.5f, step);
            }

            // The step and the change of the gradient both have their signs reversed, which the recursion does not notice.
            TensorPrimitives.Subtract(gradient, next, gradient);
            if (TensorPrimitives.Dot(step, gradient) is > 0 and var product) history.Add((step, gradient, product));
            if (history.Count > Memory) history.RemoveAt(0);
            trial.CopyTo(point, 0);
            (value, gradient) = (reached, next);
        }
    }

    // The two-loop recursion: the estimated inverse Hessian times the gradient.
    private static float[] Direction(float[] gradient, float[] curvatures, List<(float[] Step, float[] Change, float Product)> history)
    {
        float[] direction = [.. gradient], shares = new float[history.Count];
        for (int i = history.Count - 1; i >= 0; i--)
        {
            shares[i] = TensorPrimitives.Dot(history[i].Step, direction) / history[i].Product;
            TensorPrimitives.MultiplyAdd(history[i].Change, -shares[i], direction, direction);
        }

        TensorPrimitives.Divide(direction, curvatures, direction);
        if (history is [.., var (_, latest, latestProduct)])
        {
            var scaled = new float[latest.Length];
            TensorPrimitives.Divide(latest, curvatures, scaled);
            TensorPrimitives.Multiply(direction, latestProduct / TensorPrimitives.Dot(latest, scaled), direction);
        }

        foreach ((int i, (float[] step, float[] change, float product)) in history.Index())
        {
            TensorPrimitives.MultiplyAdd(step, shares[i] - (TensorPrimitives.Dot(change, direction) / product), direction, direction);
        }

        return direction;
    }
}
