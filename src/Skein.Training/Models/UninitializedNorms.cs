using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// Finds <c>nn.GroupNorm</c> layers that still hold the arbitrary memory that TorchSharp 0.107 gives them. It cannot repair them, because
/// loaded values may look the same.
/// </summary>
internal static class UninitializedNorms
{
    // Trained scales lie well inside these bounds, and trained shifts below the upper one.
    private const double Smallest = 1e-4, Largest = 1e4;

    /// <summary>Returns a warning about the first such layer; null if there is none.</summary>
    public static string? Describe(nn.Module model)
    {
        foreach ((string name, nn.Module module) in ModuleTree.Named(model))
        {
            if (module is not GroupNorm { affine: true } norm || !SeemsUninitialized(norm)) continue;
            return $"the GroupNorm '{name}' seems uninitialized, as TorchSharp leaves it: unless you have loaded its values, call "
                + "nn.init.ones_(norm.weight) and nn.init.zeros_(norm.bias) for every GroupNorm";
        }

        return null;
    }

    private static bool SeemsUninitialized(GroupNorm norm)
    {
        if (DeferredWeights.IsDeferred(norm.weight)) return false;
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor isPlausible = norm.weight.ge(Smallest) & norm.weight.le(Largest);
        if (norm.bias is { } bias) isPlausible &= bias.abs().le(Largest);
        return !isPlausible.all().ToBoolean() && ParameterData.CountWrites([norm.weight]) == 0;
    }
}
