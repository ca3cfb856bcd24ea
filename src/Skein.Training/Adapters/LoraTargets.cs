using System.IO.Enumeration;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Adapters;

/// <summary>Resolves the patterns of <see cref="LoraOptions"/> to a model's parameters and layers.</summary>
internal static class LoraTargets
{
    private const int MaxListed = 12;

    /// <summary>Returns the parameters that stay trainable.</summary>
    /// <exception cref="ArgumentException">A pattern matches nothing.</exception>
    public static HashSet<Tensor> Trainable(nn.Module model, IReadOnlyList<string> patterns)
    {
        var kept = new HashSet<Tensor>(ModelParameters.Identity);
        foreach (string pattern in patterns)
        {
            Tensor[] found =
            [
                .. model.named_parameters().Where(entry => Matches(entry.name, pattern)).Select(static entry => entry.parameter),
                .. model.named_modules().Where(entry => Matches(entry.name, pattern)).SelectMany(static one => one.module.parameters()),
            ];
            if (found.Length == 0)
            {
                throw new ArgumentException(
                    $"'{pattern}' is to stay trainable, but matches no parameter and no module that has one; the model's parameters are "
                    + List(model.named_parameters().Select(static entry => entry.name)));
            }

            kept.UnionWith(found);
        }

        return kept;
    }

    /// <summary>Returns the distinct layers to adapt.</summary>
    /// <exception cref="ArgumentException">A pattern matches nothing that can be adapted, or the model has no such layer.</exception>
    public static Linear[] Layers(nn.Module model, IReadOnlyList<string> patterns, HashSet<Tensor> trainable)
    {
        (string Name, nn.Module Module)[] modules = [("", model), .. ModuleTree.Named(model)];
        ILookup<Tensor, nn.Module> owners = modules.Select(static entry => entry.Module).Distinct()
            .SelectMany(static module => module.parameters(recurse: false), static (module, parameter) => (module, parameter))
            .ToLookup(static entry => (Tensor)entry.parameter, static entry => entry.module, ModelParameters.Identity);
        (string Name, nn.Module Module)[] possible = [.. modules.Where(entry => Obstacle(entry.Module) is null)];
        string choices = possible.Length == 0
            ? "the model has no linear layer that can be adapted"
            : $"the linear layers are {List(possible.Select(static entry => entry.Name))}";
        foreach (string pattern in patterns.Where(pattern => !possible.Any(entry => Matches(entry.Name, pattern))))
        {
            throw new ArgumentException(modules.FirstOrDefault(entry => Matches(entry.Name, pattern)) is (string name, { } module)
                ? $"LoRA cannot adapt '{name}', because {Obstacle(module)}; {choices}"
                : $"the LoRA target '{pattern}' matches no layer; {choices}");
        }

        if (possible.Length == 0) throw new ArgumentException($"LoRA would train nothing: {choices}");
        return
        [
            .. possible.Where(entry => patterns.Count == 0 || patterns.Any(pattern => Matches(entry.Name, pattern)))
                .Select(static entry => (Linear)entry.Module).Distinct(),
        ];

        string? Obstacle(nn.Module module) => module switch
        {
            not Linear => $"it is a {module.GetType().Name}, not a Linear",
            Linear linear when trainable.Contains(linear.weight) => "it stays trainable as a whole",
            Linear linear when owners[linear.weight].Count() > 1 => "its weight is tied to another layer, which merging would change too",
            _ => null,
        };
    }

    private static bool Matches(string name, string pattern) =>
        FileSystemName.MatchesSimpleExpression(pattern, name, ignoreCase: false)
        || FileSystemName.MatchesSimpleExpression($"*.{pattern}", name, ignoreCase: false);

    private static string List(IEnumerable<string> names)
    {
        string[] all = [.. names];
        string more = all.Length > MaxListed ? $", and {all.Length - MaxListed} more" : "";
        return string.Join(", ", all.Take(MaxListed).Select(static name => $"'{name}'")) + more;
    }
}
