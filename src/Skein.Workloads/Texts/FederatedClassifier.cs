using Skein.Data.Texts;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Texts;

/// <summary>
/// A BERT classifier whose text column and labels are agreed in advance, so that each party of a federation builds the same model from its
/// own copy of the pretrained folder.
/// </summary>
internal sealed class FederatedClassifier
{
    private const int Padding = -1;

    private readonly PretrainedModel model;
    private readonly Target target;
    private readonly int context;

    /// <summary>Checks the model, without loading its weights or LibTorch.</summary>
    /// <param name="model">A BERT model.</param>
    /// <param name="column">The text column.</param>
    /// <param name="target">The classes.</param>
    /// <exception cref="ArgumentException">The model is not BERT.</exception>
    public FederatedClassifier(PretrainedModel model, string column, Target target)
    {
        (this.model, this.target) = (model, target);
        (Whole, WithLora) = (Outline(forLora: false), Outline(forLora: true));
        context = FineTuningWorkload.ContextOf(model, new());
        Description = FineTunedModel.Describe(model, context, column, target);

        Workload Outline(bool forLora) =>
            FineTuningWorkload.ForTexts(model, static () => throw new NotSupportedException(), new() { ForLora = forLora });
    }

    /// <summary>The content of <c>model.json</c>.</summary>
    public ModelDescription Description { get; }

    /// <summary>The loss and the defaults of training the whole model centrally. It has no data.</summary>
    public Workload Whole { get; }

    /// <summary>The same for training LoRA adapters.</summary>
    public Workload WithLora { get; }

    /// <summary>
    /// Loads the model, and draws a missing head from LibTorch's generator. It has no dropout: clients that train side by side would share
    /// that generator, and the result would depend on their timing.
    /// </summary>
    public nn.Module<Tensor, Tensor> CreateModel()
    {
        GptConfiguration shape = model.ShapeFor(target.Width);
        EncoderSettings head = shape.Encoder! with { ClassifierDropout = 0 };
        shape = shape with { Dropout = 0, AttentionDropout = 0, EmbeddingDropout = 0, Encoder = head };
        return FineTuningWorkload.ForTraining(model, ClassifierHead.For(model, target, _ => model.Create(shape, deferWeights: false)));
    }

    /// <summary>Tokenizes texts with their class indices. Each batch is padded only to its longest text.</summary>
    public InMemoryDataset Encode(IReadOnlyList<LabeledText> rows)
    {
        var encoder = new TextEncoder(model, context);
        int[][] tokens = [.. rows.Select(row => encoder.Tokenize(row.Text).Tokens)];
        int[] lengths = Array.ConvertAll(tokens, static row => row.Length);
        int longest = lengths.Max();
        var ids = new int[checked(tokens.Length * longest)];
        Array.Fill(ids, Padding);
        foreach ((int index, int[] row) in tokens.Index()) row.CopyTo(ids, index * longest);
        return new(tensor(ids, [tokens.Length, longest]), tensor(rows.Select(static row => (long)row.Target).ToArray()), ToInput)
        {
            Lengths = lengths,
        };
    }

    // [n, longest of all] to ids, token types and attention masks [n, 3, longest of the batch].
    private static Tensor ToInput(Tensor padded)
    {
        using var scope = NewDisposeScope();
        Tensor ids = padded.narrow(1, 0, padded.ne(Padding).sum(1).max().item<long>()).to(int64);
        return stack([ids.clamp_min(0), zeros_like(ids), ids.ne(Padding).to(int64)], 1).MoveToOuterDisposeScope();
    }
}
