using Skein.Data.Preprocessing;
using Skein.Training;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Workloads.Tables;

/// <summary>
/// Logistic or linear regression on preprocessed rows, with a weight for every number, category and word, and for every letter at every
/// position of a sequence.
/// </summary>
internal sealed class LinearModel : nn.Module<Tensor, Tensor>, IFullPrecisionInput
{
    private readonly FeatureLayout layout;
    private readonly bool isSkewed;
    private readonly Parameter bias;
    private readonly Linear? numbers;
    private readonly Embedding? categories;
    private readonly ModuleList<Embedding> tokens;

    public LinearModel(TablePreprocessor preprocessor)
        : base(nameof(LinearModel))
    {
        layout = new FeatureLayout(preprocessor);
        isSkewed = preprocessor.Target.IsSkewed;
        int outputs = preprocessor.Target.Width;
        if (layout.Numbers > 0) numbers = nn.Linear(layout.Numbers, outputs, hasBias: false);
        if (layout.Categories > 0) categories = nn.Embedding(layout.CategoryIds, outputs);
        tokens = nn.ModuleList(
        [
            .. layout.Tokens.Select(column =>
                nn.Embedding(Ids(column.Encoder) * (column.Encoder is SequenceEncoder ? column.Encoder.Length : 1), outputs)),
        ]);
        bias = nn.Parameter(zeros(outputs));
        RegisterComponents();
        foreach (Parameter parameter in parameters()) nn.init.zeros_(parameter);
        TableModels.SetPriors(bias, preprocessor.Target);
    }

    public override Tensor forward(Tensor input)
    {
        Tensor sum = bias;
        if (numbers is not null) sum += numbers.call(input.narrow(1, 0, layout.Numbers).to(bias.dtype));
        if (categories is not null) sum += categories.call(layout.CategoriesOf(input)).sum(1);
        for (int i = 0; i < tokens.Count; i++)
        {
            TokenEncoder column = layout.Tokens[i].Encoder;
            Tensor ids = layout.TokensOf(input, i), present = ids.clamp(0, 1).to(bias.dtype).unsqueeze(2);
            if (column is SequenceEncoder) ids += arange(column.Length, int64, input.device) * Ids(column);
            sum += (tokens[i].call(ids) * present).sum(1);
        }

        return isSkewed ? Exponential.Of(sum) : sum;
    }

    protected override void Dispose(bool disposing)
    {
        if (disposing) layout.Dispose();
        base.Dispose(disposing);
    }

    private static long Ids(TokenEncoder column) => column.Vocabulary.Count + TokenEncoder.FirstId;
}
