using Skein.Workloads.Tables;
using TorchSharp.Modules;

namespace Skein.Workloads.Blending;

/// <summary>
/// A <see cref="LinearModel"/> with further weights for the raw numbers. The scaled numbers are robust but squashed, so they alone cannot
/// express a relation that is exactly linear.
/// </summary>
internal sealed class RidgeModel : nn.Module<Tensor, Tensor>
{
    private readonly LinearModel scaled;
    private readonly RawNumbers? raw;

    /// <summary>Creates a model whose weights are 0.</summary>
    public RidgeModel(TablePreprocessor preprocessor)
        : base(nameof(RidgeModel))
    {
        var plain = new TablePreprocessor(preprocessor.Columns, preprocessor.Target with { IsSkewed = false });
        scaled = new(plain, readsNgrams: false);
        if (preprocessor.Width > plain.Width) raw = new(plain.Width, preprocessor.Width - plain.Width, plain.Target.Width);
        RegisterComponents();
    }

    public void Inherit(TablePreprocessor preprocessor, RidgeModel earlier, TablePreprocessor kept)
    {
        TableModels.StartFrom(scaled, preprocessor, earlier.scaled, kept);
        if (raw is not null) InitialModel.Copy(earlier.raw!, raw, []);
    }

    /// <summary>Fits the scales of the raw numbers to rows [n, width], and limits new values to a multiple of their range.</summary>
    public void Standardize(Tensor input, int ranges) => raw?.Fit(input, ranges);

    /// <inheritdoc cref="LinearModel.Design"/>
    public (Tensor Values, Tensor Ids, long IdCount) Design(Tensor input)
    {
        (Tensor values, Tensor ids, long count) = scaled.Design(input);
        return (raw is null ? values : cat([values, raw.Values(input)], 1), ids, count);
    }

    /// <inheritdoc cref="LinearModel.Add"/>
    public void Add(Tensor ofValues, Tensor ofIds, Tensor ofBias)
    {
        long count = raw?.Weight.shape[1] ?? 0, first = ofValues.shape[1] - count;
        scaled.Add(ofValues.narrow(1, 0, first), ofIds, ofBias);
        raw?.Weight.detach().add_(ofValues.narrow(1, first, count));
    }

    public override Tensor forward(Tensor input) => raw is null ? scaled.call(input) : scaled.call(input) + raw.call(input);

    /// <summary>Standardizes the raw numbers and weighs them. A missing value counts as the mean.</summary>
    private sealed class RawNumbers : nn.Module<Tensor, Tensor>
    {
        private readonly int first;
        private readonly Parameter weight, center, spread, reach;

        public RawNumbers(int first, int count, int outputs)
            : base(nameof(RawNumbers))
        {
            (this.first, weight) = (first, nn.Parameter(zeros(outputs, count)));
            (center, spread, reach) = (Fixed(zeros(count)), Fixed(ones(count)), Fixed(zeros(count)));
            RegisterComponents();

            static Parameter Fixed(Tensor value) => nn.Parameter(value, requires_grad: false);
        }

        public Tensor Weight => weight;

        public void Fit(Tensor input, int ranges)
        {
            Tensor values = input.narrow(1, first, center.shape[0]).to(float64), known = values.isfinite();
            Tensor count = known.sum(dim: 0).clamp_min(1), mean = where(known, values, zeros_like(values)).sum(dim: 0) / count;
            Tensor distances = where(known, values - mean, zeros_like(values));
            Tensor deviation = (distances.square().sum(dim: 0) / count).sqrt().to(float32);
            center.copy_(mean);
            spread.copy_(where(deviation > 0, deviation, ones_like(deviation)));
            reach.copy_(ranges * distances.abs().amax([0]) / spread);
        }

        public Tensor Values(Tensor input) =>
            ((input.narrow(1, first, center.shape[0]) - center) / spread).nan_to_num().minimum(reach).maximum(-reach);

        public override Tensor forward(Tensor input) => nn.functional.linear(Values(input), weight);
    }
}
