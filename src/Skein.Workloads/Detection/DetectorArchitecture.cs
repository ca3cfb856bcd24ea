using System.Text.Json.Nodes;
using Skein.Workloads.Images;

namespace Skein.Workloads.Detection;

/// <summary>Identifies the layers of a <see cref="Detector"/>.</summary>
/// <param name="Backbone"><see cref="ImageModels.Cnn"/>, or a <see cref="ResNetWeights.Architecture"/>.</param>
/// <param name="HasGroupNorm">
/// Whether it has wider layers, GroupNorm and SiLU, as a stored model may. That norm scales each image's features to one variance, which
/// turns the faint marks of an empty frame into objects. It also has no integer kernel.
/// </param>
internal sealed record DetectorArchitecture(string Backbone, bool HasGroupNorm = false)
{
    private const string NormField = "norm", NoNorm = "none";

    public bool IsPretrained => Backbone != ImageModels.Cnn;

    /// <exception cref="InvalidDataException">The description names an unknown norm.</exception>
    public static DetectorArchitecture Read(ModelDescription description)
    {
        string? norm = description.Architecture.Options?[NormField]?.ToString();
        if (norm is null or NoNorm) return new(description.Architecture.Model, HasGroupNorm: norm is null);
        throw new InvalidDataException($"model.json is damaged, or needs a newer Skein: no detector has the '{NormField}' {norm}");
    }

    public ModelArchitecture Describe() =>
        new(ModelTasks.Detection, Backbone, HasGroupNorm ? null : new JsonObject { [NormField] = NoNorm });
}
