using Skein.Data.Preprocessing.Encoders;
using Skein.Training.Models;
using Skein.Workloads.Models;
using TorchSharp.Modules;

namespace Skein.Workloads.Tables;

/// <summary>
/// The first layer of the table MLP: maps preprocessed rows [n, width] to one vector each. Numbers pass through and also get a
/// piecewise-linear encoding between their quantiles (Gorishniy, Rubachev and Babenko 2022, "On embeddings for numerical features in
/// tabular deep learning"), categories get learned embeddings, and text and sequences a <see cref="TokenConvolution"/> or, if the
/// encoder asks for it, an <see cref="NgramEmbedding"/>.
/// </summary>
internal sealed class ColumnEmbeddings : nn.Module<Tensor, Tensor>, IRowwiseModel
{
    private const int CategoryDimension = 4;
    private const double CategoryDeviation = 0.3;

    // Wider tables overfit with a dozen features for every column.
    private const int MaxEncodedNumbers = 200;

    // The learned scale moves this many times as fast as the weights, so that it can select columns (RealMLP's scaling layer).
    private const double ScaleRate = 6, InitialScale = 0.4;

    private readonly FeatureLayout layout;
    private readonly Constant? source, slope, intercept, atMedian;
    private readonly Embedding? categories;
    private readonly ModuleList<nn.Module<Tensor, Tensor>> tokens;
    private readonly Parameter? scale;

    public ColumnEmbeddings(TablePreprocessor preprocessor)
        : base(nameof(ColumnEmbeddings))
    {
        layout = new FeatureLayout(preprocessor);
        bool usesPieces = UsesPieces(preprocessor);
        (long Source, float Slope, float Intercept)[] pieces =
        [
            .. from number in preprocessor.Columns.OfType<NumberEncoder>()
               where usesPieces
               from piece in number.Knots.Zip(number.Knots.Skip(1))
               let rise = 1 / (piece.Second - piece.First)
               select ((long)preprocessor.OffsetOf(number), rise, -piece.First * rise),
        ];
        if (pieces.Length > 0)
        {
            source = new(tensor([.. pieces.Select(static piece => piece.Source)], int64));
            slope = new(tensor(pieces.Select(static piece => piece.Slope).ToArray()));
            intercept = new(tensor(pieces.Select(static piece => piece.Intercept).ToArray()));
            atMedian = new(tensor(pieces.Select(static piece => Math.Clamp(piece.Intercept, 0, 1)).ToArray()));
        }

        if (layout.Categories > 0)
        {
            categories = nn.Embedding(layout.CategoryIds, CategoryDimension);
            nn.init.normal_(categories.weight!, 0, CategoryDeviation);
            layout.ClearUnknownCategories(categories.weight!);
        }

        tokens = nn.ModuleList([.. layout.Tokens.Select(column => CreateReader(preprocessor, column.Encoder))]);
        int scaled = layout.Numbers + pieces.Length + (layout.Categories * CategoryDimension);
        if (scaled > 0) scale = nn.Parameter(zeros(scaled));
        Width = scaled + layout.Tokens.Sum(static column => WidthOf(column.Encoder));
        RegisterComponents();
    }

    /// <summary>The length of the vector that stands for a row.</summary>
    public int Width { get; }

    public Parameter? Vector => scale;

    public Tensor? VectorCopies { get; set; }

    /// <summary>Returns the size of this layer, and its <see cref="Width"/>.</summary>
    public static (NetworkSize Size, double Width) SizeOf(TablePreprocessor preprocessor)
    {
        // A piece is selected, scaled, shifted, clamped and centered. All parts are then joined, scaled and joined again.
        const int PieceOperators = 5, JoiningOperators = 3;
        CategoryEncoder[] categories = [.. preprocessor.Columns.OfType<CategoryEncoder>()];
        TokenEncoder[] tokens = [.. preprocessor.Columns.OfType<TokenEncoder>()];
        IEnumerable<NumberEncoder> pieced = UsesPieces(preprocessor) ? preprocessor.Columns.OfType<NumberEncoder>() : [];
        double pieces = pieced.Sum(static number => Math.Max(0, number.Knots.Count - 1));
        double embedded = CategoryDimension * categories.Length;
        double width = FeatureLayout.CountNumbers(preprocessor) + pieces + embedded + tokens.Sum(WidthOf);
        double parameters = CategoryDimension * categories.Sum(static category => category.Values.Count + 1.0);
        var own = new NetworkSize(parameters, preprocessor.Width + (PieceOperators * pieces) + embedded + (JoiningOperators * width));
        return (own + NetworkSize.Sum(tokens.Select(SizeOfReader)), width);
    }

    public override Tensor forward(Tensor input)
    {
        List<Tensor> parts = [];
        if (layout.Numbers > 0) parts.Add(input.narrow(1, 0, layout.Numbers).to(scale!.dtype));
        if (source is not null)
        {
            Tensor along = (input.index_select(1, source.On(input)) * slope!.On(input)) + intercept!.On(input);     // [n, pieces]
            parts.Add((along.clamp(0, 1) - atMedian!.On(input)).to(scale!.dtype));
        }

        if (categories is not null) parts.Add(categories.call(layout.CategoriesOf(input)).flatten(1));
        if (scale is not null) parts = [cat(parts, 1) * (((VectorCopies ?? scale) * ScaleRate) + InitialScale)];
        for (int i = 0; i < tokens.Count; i++) parts.Add(tokens[i].call(tokens[i] is NgramEmbedding ? input : layout.TokensOf(input, i)));
        return cat(parts, 1);
    }

    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            foreach (IDisposable? owned in (IDisposable?[])[layout, source, slope, intercept, atMedian]) owned?.Dispose();
        }

        base.Dispose(disposing);
    }

    private static nn.Module<Tensor, Tensor> CreateReader(TablePreprocessor preprocessor, TokenEncoder column) =>
        column is EmbeddedTextEncoder text ? new NgramEmbedding(preprocessor, text) : new TokenConvolution(column);

    private static int WidthOf(TokenEncoder column) =>
        column is EmbeddedTextEncoder ? NgramEmbedding.Width : TokenConvolution.WidthOf(column);

    private static NetworkSize SizeOfReader(TokenEncoder column) =>
        column is EmbeddedTextEncoder text ? NgramEmbedding.SizeOf(text) : TokenConvolution.SizeOf(column);

    private static bool UsesPieces(TablePreprocessor preprocessor) =>
        preprocessor.Columns.OfType<NumberEncoder>().Count() <= MaxEncodedNumbers && !TableModels.HasEpisodes(preprocessor);
}
