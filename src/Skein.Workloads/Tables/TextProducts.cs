using Skein.Data.Preprocessing.Encoders;
using Skein.Workloads.Models;
using TorchSharp.Modules;

namespace Skein.Workloads.Tables;

/// <summary>
/// The interactions of a <see cref="LinearModel"/>: the products of the texts' scores with every number and category. Each of those has a
/// matrix that maps the scores to further logits, so a channel can send a topic to another class, and a quantity can multiply a price.
/// </summary>
internal sealed class TextProducts : nn.Module<Tensor, Tensor, Tensor>
{
    // The length of a row's categories, and roughly of its numbers.
    private const double Scale = 2;

    private readonly FeatureLayout layout;

    // Both [features, scores, outputs].
    private readonly Parameter? numbers, categories;

    /// <param name="layout">Belongs to the caller.</param>
    /// <param name="outputs">The number of classes, or 1.</param>
    public TextProducts(FeatureLayout layout, int outputs)
        : base(nameof(TextProducts))
    {
        this.layout = layout;
        if (layout.Numbers > 0) numbers = nn.Parameter(zeros(layout.Numbers, outputs, outputs));
        if (layout.Categories > 0) categories = nn.Parameter(zeros(layout.CategoryIds, outputs, outputs));
        RegisterComponents();
    }

    public static NetworkSize SizeOf(TablePreprocessor preprocessor)
    {
        double matrix = Math.Pow(preprocessor.Target.Width, 2);
        CategoryEncoder[] columns = [.. preprocessor.Columns.OfType<CategoryEncoder>()];
        double features = FeatureLayout.CountNumbers(preprocessor) + columns.Sum(static column => column.Values.Count + 1.0);
        return new(features * matrix, (columns.Length + 2) * matrix);
    }

    /// <summary>Maps preprocessed rows [n, width] and their texts' scores [n, outputs] to logits [n, outputs].</summary>
    public override Tensor forward(Tensor input, Tensor scores)
    {
        long outputs = scores.shape[1];
        List<Tensor> parts = [];                                                    // each [n, scores * outputs]
        if (numbers is not null)
        {
            Tensor values = input.narrow(1, 0, layout.Numbers).to(numbers.dtype);
            parts.Add(values.matmul(numbers.flatten(1)) * (Scale / Math.Sqrt(layout.Numbers)));
        }

        if (categories is not null)
        {
            Tensor gathered = categories.flatten(1).index_select(0, layout.CategoriesOf(input).flatten());
            parts.Add(gathered.reshape(-1, layout.Categories, outputs * outputs).sum(1) * (Scale / Math.Sqrt(layout.Categories)));
        }

        Tensor matrices = parts.Aggregate(static (sum, part) => sum + part).reshape(-1, outputs, outputs);
        return scores.unsqueeze(1).bmm(matrices.to(scores.dtype)).squeeze(1);
    }
}
