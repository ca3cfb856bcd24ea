using System.Reflection;
using TorchSharp;
using TorchSharp.Modules;

namespace Skein.Training.LibTorch;

/// <summary>The version of TorchSharp whose internals Skein knows, and the private fields that it uses.</summary>
internal static class TorchSharpInternals
{
    public const string Version = "0.107.0";

    private const BindingFlags Private = BindingFlags.Instance | BindingFlags.Static | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;

    /// <exception cref="NotSupportedException">The assembly has another version.</exception>
    public static void CheckVersion(AssemblyName loaded)
    {
        string? version = loaded.Version?.ToString(3);
        if (version == Version) return;
        throw new NotSupportedException(
            $"TorchSharp {version} is loaded, but Skein needs exactly {Version}: dotnet add package TorchSharp --version {Version}");
    }

    /// <summary>Returns a private field of a class or of one of its bases. <see cref="Probe"/> lists every such field.</summary>
    /// <exception cref="NotSupportedException">There is no such field.</exception>
    public static FieldInfo FindField(Type owner, string name)
    {
        for (Type? type = owner; type is not null; type = type.BaseType)
        {
            if (type.GetField(name, Private) is { } field) return field;
        }

        throw new NotSupportedException($"this build of TorchSharp has no field {owner.Name}.{name}: use the package TorchSharp {Version}");
    }

    /// <summary>Returns the field behind an automatic property.</summary>
    /// <inheritdoc cref="FindField" path="/exception"/>
    public static FieldInfo FindBackingField(Type owner, string property) => FindField(owner, $"<{property}>k__BackingField");

    /// <exception cref="NotSupportedException">A field is missing.</exception>
    public static void Probe()
    {
        FindField(typeof(torch), "nativeBackendLoaded");
        FindField(typeof(Sequential), "_modules");
        FindField(typeof(Convolution), "_weight");
        FindField(typeof(TensorDataset), "_tensors");
        FindField(typeof(torch.optim.Optimizer), "_parameter_groups");
        FindField(typeof(TorchSharp.Utils.FisherYatesShuffler), "seed");
        string[] ofLayers = ["handle", "_weight", "module_pre_hooks", "pre_hooks", "post_hooks", "module_post_hooks"];
        foreach (string name in ofLayers) FindField(typeof(Linear), name);

        FindBackingField(typeof(Convolution), nameof(Convolution.in_channels));
        FindBackingField(typeof(Convolution), nameof(Convolution.out_channels));
        FindBackingField(typeof(Linear), nameof(Linear.in_features));
        FindBackingField(typeof(Linear), nameof(Linear.out_features));
        FindBackingField(typeof(BatchNorm), nameof(BatchNorm.num_features));
    }
}
