using TorchSharp.Modules;

namespace Skein.Workloads.Transformers;

/// <summary>The settings that make a <see cref="Gpt"/> a BERT classifier (Devlin et al. 2019).</summary>
/// <param name="TokenTypes">The number of token types (segments); 0 for a model without them.</param>
/// <param name="PaddingToken">The token that attention ignores if the input has no mask.</param>
/// <param name="ClassifierDropout">The dropout rate before the classifier.</param>
/// <param name="Labels">The number of logits, 1 or more.</param>
internal sealed record EncoderSettings(int TokenTypes, int PaddingToken, double ClassifierDropout, int Labels = 2)
{
    /// <summary>True when positions are numbered from the padding token plus one, as in RoBERTa.</summary>
    public bool CountsFromPadding { get; init; }

    /// <summary>True when the pooler ends in ReLU instead of tanh, as in DistilBERT.</summary>
    public bool PoolsWithRelu { get; init; }

    /// <summary>The position of the first token.</summary>
    public int FirstPosition => CountsFromPadding ? PaddingToken + 1 : 0;
}

/// <summary>
/// Hidden states with a mask as one more feature, [n, t, w + 1]. Pipelines, sharding and activation checkpointing pass one tensor from
/// layer to layer, so the mask travels inside it. It is 1 at an encoder's tokens that are not padding, or at the first token of each
/// example in a decoder's packed rows.
/// </summary>
internal static class MaskedStates
{
    /// <summary>Joins states [n, t, w] and a mask [n, t, 1].</summary>
    public static Tensor Join(Tensor states, Tensor mask) => cat([states, mask.to(states.dtype)], 2);

    /// <summary>Returns views of the states and of the mask.</summary>
    public static (Tensor States, Tensor Mask) Split(Tensor joined)
    {
        long width = joined.shape[2] - 1;
        return (joined.narrow(2, 0, width), joined.detach().narrow(2, width, 1));
    }
}

/// <summary>
/// An encoder's first layer. It maps padded token ids [n, t], or ids, token types and attention mask stacked as [n, 3, t], to
/// <see cref="MaskedStates"/>.
/// </summary>
internal sealed class EncoderInput : nn.Module<Tensor, Tensor>
{
    private readonly nn.Module<Tensor, Tensor> tokens;
    private readonly nn.Module<Tensor, Tensor> positions;
    private readonly nn.Module<Tensor, Tensor>? types;
    private readonly nn.Module<Tensor, Tensor> norm;
    private readonly nn.Module<Tensor, Tensor> dropout;
    private readonly EncoderSettings settings;
    private readonly int context;

    internal EncoderInput(GptConfiguration shape, Embedding tokens)
        : base(nameof(EncoderInput))
    {
        this.tokens = tokens;
        (context, settings) = (shape.Context, shape.Encoder!);
        positions = Gpt.Embedding(shape, settings.FirstPosition + context);
        if (settings.TokenTypes > 0) types = Gpt.Embedding(shape, settings.TokenTypes);
        norm = Gpt.Norm(shape);
        dropout = nn.Dropout(shape.EmbeddingDropout);
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        long length = input.shape[^1];
        if (length > context) throw new ArgumentException($"{length} tokens exceed the model's context length of {context}", nameof(input));

        using var scope = NewDisposeScope();
        (Tensor ids, Tensor segments, Tensor mask) = input.dim() == 2
            ? (input, zeros_like(input), input.ne(settings.PaddingToken))
            : (input.select(1, 0), input.select(1, 1), input.select(1, 2));
        Tensor vectors = types is null ? tokens.call(ids) : tokens.call(ids) + types.call(segments);
        vectors += positions.call(settings.CountsFromPadding ? CountTokens(ids, mask) : arange(0, length, int64, input.device));
        return MaskedStates.Join(dropout.call(norm.call(vectors)), mask.unsqueeze(2)).MoveToOuterDisposeScope();
    }

    private Tensor CountTokens(Tensor ids, Tensor mask)
    {
        Tensor counts = ids.ne(settings.PaddingToken).to(int64) * mask.to(int64);
        return (counts.cumsum(1) * counts) + settings.PaddingToken;
    }
}

/// <summary>An encoder's last layer: <see cref="MaskedStates"/> to logits [n, labels], from the state of the first token.</summary>
internal sealed class ClassifierLayer : nn.Module<Tensor, Tensor>
{
    private readonly nn.Module<Tensor, Tensor> pooler;
    private readonly nn.Module<Tensor, Tensor> dropout;
    private readonly nn.Module<Tensor, Tensor> classifier;
    private readonly bool poolsWithRelu;

    internal ClassifierLayer(GptConfiguration shape)
        : base(nameof(ClassifierLayer))
    {
        // Initialized at random even in a pretrained model, which may lack either layer.
        shape = shape with { IsPretrained = false };
        pooler = Gpt.Linear(shape, shape.Width, shape.Width, hasBias: true);
        dropout = nn.Dropout(shape.Encoder!.ClassifierDropout);
        classifier = Gpt.Linear(shape, shape.Width, shape.Encoder.Labels, hasBias: true);
        poolsWithRelu = shape.Encoder.PoolsWithRelu;
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        Tensor pooled = pooler.call(MaskedStates.Split(input).States.select(1, 0));
        return classifier.call(dropout.call(poolsWithRelu ? pooled.relu() : pooled.tanh())).MoveToOuterDisposeScope();
    }
}
