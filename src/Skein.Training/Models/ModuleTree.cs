using System.Reflection;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Finds modules by their names in <c>named_modules</c>, and puts others in their place.</summary>
internal static class ModuleTree
{
    /// <summary>Returns each module below <paramref name="root"/> once, and then the root itself.</summary>
    public static IEnumerable<nn.Module> All(nn.Module root) =>
        root.named_modules().Select(static entry => entry.module).Append(root).Distinct<nn.Module>(ReferenceEqualityComparer.Instance);

    /// <summary>
    /// Returns <c>named_modules</c>, with each <see cref="RecomputedLayer"/>'s own layer in its place. Searches by type must use it.
    /// </summary>
    public static IEnumerable<(string Name, nn.Module Module)> Named(nn.Module root) =>
        root.named_modules().Select(static entry => (entry.name, Unwrap(entry.module)));

    /// <summary>Returns the modules of a type among those of <see cref="Named"/>.</summary>
    public static IEnumerable<T> OfType<T>(nn.Module root) => root.modules().Select(Unwrap).OfType<T>();

    /// <summary>Returns the layer that a <see cref="RecomputedLayer"/> stands in for, or any other module itself.</summary>
    public static nn.Module Unwrap(nn.Module module) => module is RecomputedLayer recomputed ? recomputed.Layer : module;

    /// <summary>Puts <paramref name="replacement"/> in the place of the module <paramref name="name"/>, which is not disposed.</summary>
    /// <exception cref="ArgumentException">There is no such module, or its parent holds it in a way that allows no other.</exception>
    public static void Replace(nn.Module root, string name, nn.Module<Tensor, Tensor> replacement)
    {
        int dot = name.LastIndexOf('.');
        nn.Module parent = ParentOf(root, name);
        string child = name[(dot + 1)..];
        nn.Module present = Find(parent, child);
        if (present is RecomputedLayer recomputed)
        {
            recomputed.Layer = replacement;
            return;
        }

        switch (parent)
        {
            case Sequential sequential:
                ReplaceIn(sequential, present, replacement);
                return;
            case ModuleList<nn.Module<Tensor, Tensor>> list:
                list[list.IndexOf((nn.Module<Tensor, Tensor>)present)] = replacement;
                break;
            default:
                ReplaceField(parent, present, replacement, name);
                break;
        }

        Register(parent, child, replacement);
    }

    /// <summary>Returns whether <see cref="LayersOf"/> can take a model apart.</summary>
    public static bool IsLayered(nn.Module model) => model is Sequential or ILayeredModel;

    public static bool IsTrained(nn.Module module) => module.parameters().Any(static parameter => parameter.requires_grad);

    /// <summary>Returns the layers of a model that is their composition, with their names in it.</summary>
    /// <exception cref="ArgumentException">It is neither a <see cref="Sequential"/> nor an <see cref="ILayeredModel"/>.</exception>
    public static IReadOnlyList<(string Name, nn.Module<Tensor, Tensor> Layer)> LayersOf(nn.Module model)
    {
        switch (model)
        {
            case ILayeredModel layered:
                string list = model.named_modules().First(entry => ReferenceEquals(entry.module, layered.Layers)).name;
                return [.. layered.Layers.Select((layer, i) => ($"{list}.{i}", layer))];
            case Sequential sequential:
                return [.. sequential.named_children().Select(static child => (child.name, child.module as nn.Module<Tensor, Tensor>
                    ?? throw new ArgumentException(
                        $"layer '{child.name}' of the model is a {child.module.GetType().Name}, but each layer must take one tensor and "
                        + "return one tensor")))];
            default:
                throw new ArgumentException(
                    $"cannot split a {model.GetType().Name} into layers: build the model as a Sequential, or implement "
                    + $"{nameof(ILayeredModel)}");
        }
    }

    /// <summary>Returns the module of that name below <paramref name="root"/>.</summary>
    /// <exception cref="ArgumentException">There is none; lists the children of where the path ends.</exception>
    public static nn.Module Find(nn.Module root, string name)
    {
        nn.Module module = root;
        foreach (string part in name.Split('.'))
        {
            module = module.named_children().Where(child => child.name == part).Select(static child => child.module).FirstOrDefault()
                ?? throw new ArgumentException(
                    $"the model has no module '{name}': '{part}' is not among the child modules "
                    + $"{string.Join(", ", module.named_children().Select(static child => child.name))}");
        }

        return module;
    }

    /// <summary>Returns whether the parent of the module <paramref name="name"/> may hold any other module in its place.</summary>
    public static bool CanReplace(nn.Module root, string name)
    {
        int dot = name.LastIndexOf('.');
        nn.Module parent = ParentOf(root, name), present = Find(parent, name[(dot + 1)..]);
        return parent is Sequential or ModuleList<nn.Module<Tensor, Tensor>>
            || FieldOf(parent, present) is { } field && field.FieldType.IsAssignableFrom(typeof(nn.Module<Tensor, Tensor>));
    }

    /// <summary>Puts a substitute into the field that holds a module, if its type allows that. The module stays registered.</summary>
    /// <returns>The action that puts the module back; null if there is no such field.</returns>
    public static Action? SubstituteField(nn.Module root, string name, Func<nn.Module<Tensor, Tensor>> createSubstitute)
    {
        nn.Module parent = ParentOf(root, name), present = Find(root, name);
        if (FieldOf(parent, present) is not { } field || !field.FieldType.IsAssignableFrom(typeof(nn.Module<Tensor, Tensor>))) return null;
        field.SetValue(parent, createSubstitute());
        return () => field.SetValue(parent, present);
    }

    // TorchSharp's Sequential has no way to exchange a member.
    private static void ReplaceIn(Sequential sequential, nn.Module present, nn.Module<Tensor, Tensor> replacement)
    {
        FieldInfo field = TorchSharpInternals.FindField(typeof(Sequential), "_modules");
        var members = (IList<nn.IModule<Tensor, Tensor>>)field.GetValue(sequential)!;
        members[members.IndexOf((nn.IModule<Tensor, Tensor>)present)] = replacement;
    }

    private static nn.Module ParentOf(nn.Module root, string name)
    {
        int dot = name.LastIndexOf('.');
        return Unwrap(dot < 0 ? root : Find(root, name[..dot]));
    }

    private static void ReplaceField(nn.Module parent, nn.Module present, nn.Module<Tensor, Tensor> replacement, string name)
    {
        FieldInfo field = FieldOf(parent, present)
            ?? throw new ArgumentException(
                $"cannot replace module '{name}', because it is not stored in a field of {parent.GetType().Name}");
        if (!field.FieldType.IsInstanceOfType(replacement))
        {
            throw new ArgumentException(
                $"cannot replace module '{name}', because the field '{field.Name}' of {field.DeclaringType!.Name} has the type "
                + $"{field.FieldType.Name}: declare it as nn.Module<Tensor, Tensor>");
        }

        field.SetValue(parent, replacement);
    }

    private static FieldInfo? FieldOf(nn.Module parent, nn.Module present)
    {
        for (Type? type = parent.GetType(); type is not null && type != typeof(nn.Module); type = type.BaseType)
        {
            const BindingFlags own = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;
            foreach (FieldInfo field in type.GetFields(own))
            {
                if (ReferenceEquals(field.GetValue(parent), present)) return field;
            }
        }

        return null;
    }

    // Again from there on, so that the order of the parameters stays.
    private static void Register(nn.Module parent, string child, nn.Module replacement)
    {
        (string Name, nn.Module Module)[] rest = [.. parent.named_children().SkipWhile(entry => entry.name != child)];
        foreach ((string name, _) in rest) parent.register_module(name, null!);
        foreach ((string name, nn.Module module) in rest) parent.register_module(name, name == child ? replacement : module);
    }
}
