using Skein.Data.Preprocessing.Encoders;
using Skein.Training.Models;
using Skein.Workloads.Models;
using TorchSharp.Modules;

namespace Skein.Workloads.Tables;

/// <summary>
/// Logistic or linear regression on preprocessed rows, with a weight for every number, category and word, and for every letter at every
/// position of a sequence. A text with n-grams is read as <see cref="TfIdf"/> instead of as counts of words, and may have
/// <see cref="TextProducts"/>.
/// </summary>
/// <remarks>
/// A regression without a text or sequence column trains all epochs. Its numbers are only standardized, except that vectors, columns with
/// extreme outliers and a federation's numbers are clipped smoothly. Where text leads, the model trains by SGD with momentum for six epochs
/// or about 120 steps, whichever is more.
/// </remarks>
internal sealed class LinearModel : nn.Module<Tensor, Tensor>, IFullPrecisionInput, IRowwiseModel
{
    private readonly FeatureLayout layout;
    private readonly bool isSkewed;
    private readonly Parameter bias;
    private readonly Linear? numbers;
    private readonly Embedding? categories;
    private readonly ModuleList<Embedding> tokens;
    private readonly TextProducts? products;

    // Multiplies the other columns where text leads, which sets how fast they learn.
    private readonly float? otherScale;

    // For each of the tokens' tables; null if its rows stand for words or letters.
    private readonly TfIdf?[] texts;

    /// <param name="preprocessor">Encodes its rows.</param>
    /// <param name="readsNgrams">False counts the words of all texts, as <see cref="Design"/> requires.</param>
    public LinearModel(TablePreprocessor preprocessor, bool readsNgrams = true)
        : base(nameof(LinearModel))
    {
        layout = new FeatureLayout(preprocessor);
        isSkewed = preprocessor.Target.IsSkewed;
        int outputs = preprocessor.Target.Width;
        if (layout.Numbers > 0) numbers = nn.Linear(layout.Numbers, outputs, hasBias: false);
        if (layout.Categories > 0) categories = nn.Embedding(layout.CategoryIds, outputs);
        ReadsNgrams = readsNgrams;
        otherScale = readsNgrams ? preprocessor.Columns.OfType<LeadingTextEncoder>().FirstOrDefault()?.OtherScale : null;
        TokenEncoder[] columns = [.. layout.Tokens.Select(static column => column.Encoder)];
        texts = Array.ConvertAll(columns, column => readsNgrams && column is NgramEncoder text ? new TfIdf(preprocessor, text) : null);
        tokens = nn.ModuleList(Array.ConvertAll(columns, column => column switch
        {
            NgramEncoder text when readsNgrams => nn.Embedding(text.Ngrams.Count + 1, outputs, padding_idx: 0),
            SequenceEncoder => nn.Embedding(Ids(column) * column.Length, outputs),
            _ => nn.Embedding(Ids(column), outputs),
        }));
        if (readsNgrams && TfIdf.HasProducts(preprocessor)) products = new(layout, outputs);
        bias = nn.Parameter(zeros(outputs));
        RegisterComponents();
        foreach (Parameter parameter in parameters()) nn.init.zeros_(parameter);
        TableModels.SetPriors(bias, preprocessor.Target);
    }

    public bool ReadsNgrams { get; }

    public Parameter Vector => bias;

    public Tensor? VectorCopies { get; set; }

    public static NetworkSize SizeOf(TablePreprocessor preprocessor, bool readsNgrams = true)
    {
        double outputs = preprocessor.Target.Width;
        var dense = NetworkSize.OfLinear(FeatureLayout.CountNumbers(preprocessor), outputs, operators: 3);
        if (readsNgrams && TfIdf.HasProducts(preprocessor)) dense += TextProducts.SizeOf(preprocessor);
        return new NetworkSize(0, preprocessor.Width) + dense + NetworkSize.Sum(preprocessor.Columns.Select(SizeOfTable));

        // Each id of a row gathers one weight for every output.
        NetworkSize SizeOfTable(ColumnEncoder column) => column switch
        {
            NgramEncoder text when readsNgrams => new(outputs * text.Ngrams.Count, outputs * text.NgramLength),
            SequenceEncoder letters => new(outputs * Ids(letters) * letters.Length, outputs * letters.Length),
            TokenEncoder words => new(outputs * Ids(words), outputs * words.Length),
            CategoryEncoder category => new(outputs * category.Values.Count, outputs),
            _ => default,
        };
    }

    public override Tensor forward(Tensor input)
    {
        Tensor sum = VectorCopies ?? bias;
        if (numbers is not null) sum += Scale(numbers.call(input.narrow(1, 0, layout.Numbers).to(bias.dtype)), layout.Numbers);
        if (categories is not null) sum += Scale(categories.call(layout.CategoriesOf(input)).sum(1), layout.Categories);
        for (int i = 0; i < tokens.Count; i++)
        {
            Tensor scores = texts[i]?.Multiply(input, tokens[i]) ?? AddTokens(input, i);
            sum += scores;
            if (products is not null) sum += products.call(input, scores);
        }

        return isSkewed ? Exponential.Of(sum) : sum;
    }

    /// <summary>
    /// Returns the rows as a solver needs them: the values [n, count] that are multiplied by weights, and the ids [n, any] whose weights
    /// are added. The ids run through all embedding tables, and padding is -1.
    /// </summary>
    public (Tensor Values, Tensor Ids, long IdCount) Design(Tensor input)
    {
        List<Tensor> parts = [layout.CategoriesOf(input)];
        long count = layout.CategoryIds;
        for (int i = 0; i < tokens.Count; i++)
        {
            (Tensor ids, Tensor present) = TokensOf(input, i);
            parts.Add(((ids + (count + 1)) * present) - 1);
            count += tokens[i].weight!.shape[0];
        }

        return (input.narrow(1, 0, layout.Numbers), cat(parts, 1), count);
    }

    /// <summary>Adds to the weights of the values [outputs, count] and of the ids [ids, outputs], and to the biases.</summary>
    public void Add(Tensor ofValues, Tensor ofIds, Tensor ofBias)
    {
        using var noGradient = no_grad();
        numbers?.weight.add_(ofValues);
        bias.add_(ofBias);
        long first = 0;
        foreach (Embedding table in tokens.Prepend(categories).OfType<Embedding>())
        {
            table.weight!.add_(ofIds.narrow(0, first, table.weight.shape[0]));
            first += table.weight.shape[0];
        }
    }

    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            layout.Dispose();
            foreach (TfIdf? text in texts) text?.Dispose();
        }

        base.Dispose(disposing);
    }

    private static long Ids(TokenEncoder column) => column.Vocabulary.Count + TokenEncoder.FirstId;

    // More features each get a smaller share, so that the same learning rate stays stable.
    private Tensor Scale(Tensor sum, int features) => otherScale is { } scale ? sum * (scale / Math.Sqrt(features)) : sum;

    private Tensor AddTokens(Tensor input, int index)
    {
        (Tensor ids, Tensor present) = TokensOf(input, index);
        return (tokens[index].call(ids) * present.to(bias.dtype).unsqueeze(2)).sum(1);
    }

    // The rows of a column's embedding table, and 1 for a token or 0 for padding: both [n, length].
    private (Tensor Ids, Tensor Present) TokensOf(Tensor input, int index)
    {
        TokenEncoder column = layout.Tokens[index].Encoder;
        Tensor ids = layout.TokensOf(input, index);
        return (column is SequenceEncoder ? ids + (arange(column.Length, int64, input.device) * Ids(column)) : ids, ids.clamp(0, 1));
    }
}
