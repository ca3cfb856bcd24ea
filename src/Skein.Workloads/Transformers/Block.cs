using Skein.Training.Kernels.Activations;
using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.Products;

namespace Skein.Workloads.Transformers;

/// <summary>
/// One layer of a <see cref="Gpt"/>, [n, t, w] to [n, t, w]: attention, then a feed-forward network, each with a residual connection. A
/// decoder normalizes their inputs, and an encoder the sums. Both pass on the mask of <see cref="MaskedStates"/>.
/// </summary>
internal sealed class Block : nn.Module<Tensor, Tensor>
{
    private readonly nn.Module<Tensor, Tensor> norm1;
    private readonly SelfAttention attention;
    private readonly nn.Module<Tensor, Tensor>? normAttended;
    private readonly nn.Module<Tensor, Tensor> norm2;
    private readonly nn.Module<Tensor, Tensor> mlp;
    private readonly nn.Module<Tensor, Tensor>? normFed;
    private readonly bool isEncoder, isLast;
    private readonly int width;

    internal Block(GptConfiguration shape, RotaryPositions? rotary, SlidingWindow? window, bool isLast = false)
        : base(nameof(Block))
    {
        norm1 = Gpt.Norm(shape);
        attention = new SelfAttention(shape, rotary, window);
        norm2 = Gpt.Norm(shape);
        mlp = new FeedForward(shape);
        if (shape.NormalizesOutputs) (normAttended, normFed) = (Gpt.Norm(shape), Gpt.Norm(shape));
        (isEncoder, this.isLast, width) = (shape.Encoder is not null, isLast, shape.Width);
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        // The graph keeps what the backward pass needs; all else is freed with the block.
        using var scope = NewDisposeScope();
        if (input.shape[2] == width)
        {
            Tensor normalized = RmsNorm.AddAndCall(norm1, ref input, branch: null);
            return Rest(input, attention.call(normalized)).MoveToOuterDisposeScope();
        }

        (Tensor states, Tensor mask) = MaskedStates.Split(input);
        if (!isEncoder)
        {
            Tensor output = Rest(states, attention.call(MaskedStates.Join(norm1.call(states), mask)));
            return (isLast ? output : MaskedStates.Join(output, mask)).MoveToOuterDisposeScope();
        }

        Tensor sum = states + attention.call(input);
        // The classifier reads only the first token, which saves most of the last block's work.
        if (isLast) (sum, mask) = (sum.narrow(1, 0, 1), mask.narrow(1, 0, 1));
        Tensor attended = norm1.call(sum);
        return MaskedStates.Join(norm2.call(attended + mlp.call(attended)), mask).MoveToOuterDisposeScope();
    }

    /// <summary>Does the same for tokens that follow those in the caches of some texts.</summary>
    internal Tensor Read(Tensor input, CachedTexts texts, int layer)
    {
        using var scope = NewDisposeScope();
        return Rest(input, attention.Read(norm1.call(input), texts, layer)).MoveToOuterDisposeScope();
    }

    private Tensor Rest(Tensor states, Tensor attended)
    {
        Tensor normalized = RmsNorm.AddAndCall(norm2, ref states, normAttended?.call(attended) ?? attended);
        Tensor fed = mlp.call(normalized);
        return states + (normFed?.call(fed) ?? fed);
    }
}

/// <summary>Computes down(activation(up(x))), or down(activation(gate(x)) · up(x)) if it is gated.</summary>
internal sealed class FeedForward : nn.Module<Tensor, Tensor>
{
    private readonly nn.Module<Tensor, Tensor>? gate;
    private readonly nn.Module<Tensor, Tensor> up;
    private readonly nn.Module<Tensor, Tensor> down;
    private readonly nn.Module<Tensor, Tensor> dropout;
    private readonly Activation activation;

    internal FeedForward(GptConfiguration shape)
        : base(nameof(FeedForward))
    {
        if (shape.IsGated) gate = Gpt.Linear(shape, shape.Width, shape.InnerWidth, shape.HasBias);
        up = Gpt.Linear(shape, shape.Width, shape.InnerWidth, shape.HasBias);
        down = Gpt.ResidualLinear(shape, shape.InnerWidth, shape.Width, shape.HasBias);
        dropout = nn.Dropout(shape.Dropout);
        activation = shape.Activation;
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        return dropout.call(HalfLinear.Call(down, Inner(input))).MoveToOuterDisposeScope();
    }

    private Tensor Inner(Tensor input)
    {
        using var scope = NewDisposeScope();
        if (gate is null) return ActivationOperator.Apply(activation, HalfLinear.Call(up, input)).MoveToOuterDisposeScope();
        Tensor gates = HalfLinear.CallSharing(gate, ref input);
        return ActivationOperator.ApplyGated(activation, gates, HalfLinear.Call(up, input)).MoveToOuterDisposeScope();
    }
}
