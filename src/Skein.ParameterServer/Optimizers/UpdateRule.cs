namespace Skein.ParameterServer.Optimizers;

/// <summary>An optimizer without its state, for a slice of a dense parameter and for a row of a table alike. Thread-safe.</summary>
internal sealed class UpdateRule(ServerOptimizerOptions options)
{
    public ServerOptimizerOptions Options => options;

    /// <summary>The number of values of state that a parameter has; all start at 0.</summary>
    public int StateVectors { get; } = options.Kind switch
    {
        ServerOptimizerKind.Sgd => GradientDescent.StateVectors,
        ServerOptimizerKind.Momentum => MomentumDescent.StateVectors,
        ServerOptimizerKind.Adam => options.AmsGrad ? AmsGrad.StateVectors : Adam<float>.StateVectors,
        ServerOptimizerKind.AdamW => Adam<float>.StateVectors,
        ServerOptimizerKind.Adagrad => Adagrad.StateVectors,
        _ => throw new ArgumentOutOfRangeException(nameof(options), options.Kind, "unknown server optimizer"),
    };

    /// <summary>Applies update number <paramref name="update"/>, counted from 1.</summary>
    /// <param name="parameters">The parameters.</param>
    /// <param name="gradient">As many.</param>
    /// <param name="state"><see cref="StateVectors"/> times as many: one vector after the other.</param>
    /// <param name="learningRate">The step size.</param>
    /// <param name="update">What Adam corrects its bias by.</param>
    public void Apply(Span<float> parameters, ReadOnlySpan<float> gradient, Span<float> state, float learningRate, long update)
    {
        int length = parameters.Length;
        if (gradient.Length != length || state.Length != (long)length * StateVectors)
        {
            throw new ArgumentException(
                $"length mismatch: {length} parameters, {gradient.Length} gradient elements and {state.Length} state values; each "
                + $"parameter needs one gradient element and {StateVectors} state values");
        }

        double decay = options.WeightDecay;
        switch (options.Kind)
        {
            case ServerOptimizerKind.Sgd or ServerOptimizerKind.Momentum:
                SgdStep.Update(parameters, gradient, state, learningRate, options.Momentum, nesterov: false, decay);
                break;
            case ServerOptimizerKind.Adagrad:
                Decayed.Update(new Adagrad(learningRate, options.Epsilon), decay, parameters, gradient, state);
                break;
            case ServerOptimizerKind.AdamW:
                var adamW = new Adam<float>(learningRate, options.Beta1, options.Beta2, options.Epsilon, decay, update);
                OptimizerKernel.Update(adamW, parameters, gradient, state[..length], state[length..]);
                break;
            default:
                var adam = new Adam<float>(learningRate, options.Beta1, options.Beta2, options.Epsilon, 0, update);
                Span<float> mean = state[..length], meanSquare = state.Slice(length, length);
                Span<float> largest = state[(2 * length)..];
                if (options.AmsGrad) Decayed.Update(new AmsGrad(adam), decay, parameters, gradient, mean, meanSquare, largest);
                else Decayed.Update(adam, decay, parameters, gradient, mean, meanSquare);
                break;
        }
    }
}
