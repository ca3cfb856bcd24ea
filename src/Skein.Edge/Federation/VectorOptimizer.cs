using System.Numerics.Tensors;
using Skein.Federated;

namespace Skein.Edge.Federation;

/// <summary>The optimizers of <see cref="LocalTraining.Optimizers"/> on a flat vector, with PyTorch's default settings.</summary>
internal sealed class VectorOptimizer(LocalTraining plan, int length)
{
    private const float Momentum = 0.9f, Epsilon = 1e-8f;
    private const double Beta1 = 0.9, Beta2 = 0.999, AdamWDecay = 0.01, ClipEpsilon = 1e-6;

    private readonly float[] mean = new float[plan.Optimizer == LocalTraining.Sgd ? 0 : length];
    private readonly float[] meanSquare = new float[plan.Optimizer is "adam" or "adamw" ? length : 0];
    private int steps;

    /// <summary>Updates the parameters in place. Clipping and weight decay change the gradient too.</summary>
    public void Step(Span<float> parameters, Span<float> gradient)
    {
        steps++;
        double scale = plan.MaxGradientNorm is { } norm ? norm / (TensorPrimitives.Norm(gradient) + ClipEpsilon) : 1;
        if (scale < 1) TensorPrimitives.Multiply(gradient, (float)scale, gradient);
        if (plan is { Optimizer: not "adamw", WeightDecay: > 0 and { } decay })
        {
            TensorPrimitives.MultiplyAdd(parameters, (float)decay, gradient, gradient);
        }

        if (meanSquare.Length > 0)
        {
            Adam(parameters, gradient);
            return;
        }

        if (mean.Length > 0) TensorPrimitives.MultiplyAdd(mean, Momentum, gradient, mean);
        TensorPrimitives.MultiplyAdd(mean.Length > 0 ? mean : gradient, -(float)plan.LearningRate, parameters, parameters);
    }

    private void Adam(Span<float> parameters, ReadOnlySpan<float> gradient)
    {
        float decay = (float)(1 - (plan.Optimizer == "adamw" ? plan.LearningRate * (plan.WeightDecay ?? AdamWDecay) : 0));
        float size = (float)(plan.LearningRate / (1 - Math.Pow(Beta1, steps))), correction = (float)Math.Sqrt(1 - Math.Pow(Beta2, steps));
        for (int i = 0; i < parameters.Length; i++)
        {
            mean[i] = (mean[i] * (float)Beta1) + (gradient[i] * (float)(1 - Beta1));
            meanSquare[i] = (meanSquare[i] * (float)Beta2) + (gradient[i] * gradient[i] * (float)(1 - Beta2));
            parameters[i] = (parameters[i] * decay) - (mean[i] / ((MathF.Sqrt(meanSquare[i]) / correction) + Epsilon) * size);
        }
    }
}
