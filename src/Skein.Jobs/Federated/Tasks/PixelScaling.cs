using System.Text.Json.Nodes;
using Skein.Data.Images;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>The standardization of an image model's pixels.</summary>
/// <param name="Mean">Each channel's mean.</param>
/// <param name="Deviation">Each channel's standard deviation.</param>
internal sealed record PixelScaling(IReadOnlyList<double> Mean, IReadOnlyList<double> Deviation)
{
    /// <summary>Returns the scaling of a model; null if it is that of another one.</summary>
    public static PixelScaling? FindDifferent(ModelDescription model, ModelDescription other)
    {
        var own = ImagePreprocessing.FromJson(model.Preprocessing);
        var usual = ImagePreprocessing.FromJson(other.Preprocessing);
        bool isSame = own.Mean.SequenceEqual(usual.Mean) && own.Deviation.SequenceEqual(usual.Deviation);
        return isSame ? null : new(own.Mean, own.Deviation);
    }

    public ModelDescription ApplyTo(ModelDescription model)
    {
        ImagePreprocessing scaled = ImagePreprocessing.FromJson(model.Preprocessing) with { Mean = Mean, Deviation = Deviation };

        // A task may have further fields.
        JsonObject preprocessing = model.Preprocessing!.DeepClone().AsObject();
        foreach ((string name, JsonNode? value) in scaled.ToJson()) preprocessing[name] = value?.DeepClone();
        return model with { Preprocessing = preprocessing };
    }
}
