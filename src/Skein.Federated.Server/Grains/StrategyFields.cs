using System.Collections;
using System.Collections.Concurrent;
using System.Diagnostics;
using System.Reflection;
using System.Text;
using System.Text.Json.Serialization;
using Skein.Federated.Devices.Updates;
using static TorchSharp.torch;

namespace Skein.Federated.Server.Grains;

/// <summary>
/// The state of a custom strategy that its <see cref="FederatedStrategy.Memory"/> lacks: the fields in which it differs from a new instance
/// with that memory. Numbers, text, and arrays and collections of them are saved, also inside the program's own objects. Other fields, such
/// as a tensor or a random generator, are only named. An object that both instances share belongs to the program, and is left alone.
/// </summary>
internal sealed class StrategyFields
{
    private static readonly JsonSerializerOptions Json = new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals };

    // These keep nothing from one round to the next.
    private static readonly Type[] Bases = [typeof(FederatedStrategy), typeof(FedAvg), typeof(RobustStrategy)];

    private static readonly Type[] Scalars =
        [typeof(string), typeof(decimal), typeof(Guid), typeof(TimeSpan), typeof(DateTime), typeof(DateTimeOffset)];

    private static readonly Type[] Containers =
        [typeof(Nullable<>), typeof(List<>), typeof(Queue<>), typeof(ConcurrentQueue<>), typeof(HashSet<>)];

    private static readonly Type[] Dictionaries = [typeof(Dictionary<,>), typeof(SortedDictionary<,>), typeof(ConcurrentDictionary<,>)];

    private readonly HashSet<object> visited = new(ReferenceEqualityComparer.Instance);

    /// <summary>The values as JSON, by their paths.</summary>
    public Dictionary<string, byte[]> Saved { get; } = [];

    /// <summary>The names of the fields that differ, but cannot be saved.</summary>
    public List<string> Unsaved { get; } = [];

    /// <summary>Finds the fields in which a strategy that has run differs from a new one.</summary>
    public static StrategyFields Compare(FederatedStrategy used, FederatedStrategy created)
    {
        var fields = new StrategyFields();
        fields.Collect(used, created, path: "");
        return fields;
    }

    /// <summary>Sets the saved fields of a new strategy.</summary>
    public void Restore(object target, string path = "")
    {
        foreach (FieldInfo field in ListFields(target.GetType()))
        {
            string key = path + CreateKey(field);
            if (Saved.TryGetValue(key, out byte[]? json))
            {
                SetField(target, field, JsonSerializer.Deserialize(json, field.FieldType, Json));
            }
            else if (Saved.Keys.Any(saved => saved.StartsWith(key, StringComparison.Ordinal)) && field.GetValue(target) is { } inner)
            {
                Restore(inner, key);
            }
        }
    }

    // Other fields may refer to a read-only array too.
    private static void SetField(object target, FieldInfo field, object? value)
    {
        Array? existing = field.IsInitOnly ? field.GetValue(target) as Array : null;
        if (value is Array saved && saved.Length == existing?.Length) saved.CopyTo(existing, 0);
        else field.SetValue(target, value);
    }

    // With the type, a value is not loaded into a field that a later version of the program has changed.
    private static string CreateKey(FieldInfo field) => $"{field.DeclaringType!.Name}.{field.Name}:{field.FieldType}/";

    private static IEnumerable<FieldInfo> ListFields(Type type)
    {
        const BindingFlags Declared = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;
        for (Type? level = type; level is not null && !Bases.Contains(level); level = level.BaseType)
        {
            foreach (FieldInfo field in level.GetFields(Declared))
            {
                if (!field.FieldType.IsPointer) yield return field;
            }
        }
    }

    private static bool IsScalar(Type type) =>
        (type.IsPrimitive && type != typeof(nint) && type != typeof(nuint)) || type.IsEnum || Scalars.Contains(type);

    private static bool IsData(Type type)
    {
        if (type.IsSZArray) return IsData(type.GetElementType()!);
        if (!type.IsGenericType) return IsScalar(type);
        Type kind = type.GetGenericTypeDefinition();
        Type[] arguments = type.GenericTypeArguments;
        if (Containers.Contains(kind)) return IsData(arguments[0]);
        return Dictionaries.Contains(kind) && IsScalar(arguments[0]) && IsData(arguments[1]);
    }

    // The private fields of another library's objects are never written.
    private static bool IsWritable(Type type, Type owner)
    {
        if (!type.IsClass || type.IsArray || type.IsSubclassOf(typeof(Delegate))) return false;
        return type.Assembly == owner.Assembly || type == typeof(FixedPointSum) || type.IsSubclassOf(typeof(FederatedStrategy));
    }

    // A collection's capacity and version are no part of its state.
    private static bool IsCollection(Type type) =>
        type.IsArray || type.Namespace?.StartsWith("System.Collections", StringComparison.Ordinal) == true;

    private static bool AreEqual(object? first, object? second, HashSet<object> compared)
    {
        if (ReferenceEquals(first, second)) return true;
        if (first is null || first.GetType() != second?.GetType()) return false;
        Type type = first.GetType();
        if (type.IsPrimitive || IsScalar(type)) return first.Equals(second);
        if (!compared.Add(first)) return true;
        return first switch
        {
            float[] values => values.AsSpan().SequenceEqual((float[])second),
            Tensor tensor => HaveEqualValues(tensor, (Tensor)second),
            // Logs and clocks do not affect a model.
            StringBuilder or TextWriter or Stopwatch => true,
            IEnumerable items when IsCollection(type) => HaveEqualItems(items, (IEnumerable)second, compared),
            _ => ListFields(type).All(field => AreEqual(field.GetValue(first), field.GetValue(second), compared)),
        };
    }

    private static bool HaveEqualValues(Tensor first, Tensor second) =>
        !first.IsInvalid && !second.IsInvalid && first.dtype == second.dtype && first.Equals(second);

    private static bool HaveEqualItems(IEnumerable first, IEnumerable second, HashSet<object> compared)
    {
        object?[] ofFirst = [.. first.Cast<object?>()];
        object?[] ofSecond = [.. second.Cast<object?>()];
        return ofFirst.Length == ofSecond.Length && ofFirst.Zip(ofSecond).All(pair => AreEqual(pair.First, pair.Second, compared));
    }

    private void Collect(object used, object created, string path)
    {
        visited.Add(used);
        foreach (FieldInfo field in ListFields(used.GetType()))
        {
            object? value = field.GetValue(used);
            object? initial = field.GetValue(created);
            if (AreEqual(value, initial, new(visited, ReferenceEqualityComparer.Instance))) continue;
            string key = path + CreateKey(field);
            bool isNested = value is not null && value.GetType() == initial?.GetType() && IsWritable(value.GetType(), used.GetType());
            if (IsData(field.FieldType)) Saved[key] = JsonSerializer.SerializeToUtf8Bytes(value, field.FieldType, Json);
            else if (isNested) Collect(value!, initial!, key);
            // The compiler names the field of a property or a parameter like <name>k__BackingField.
            else Unsaved.Add($"{field.DeclaringType!.Name}.{field.Name.TrimStart('<').Split('>')[0]}");
        }
    }
}
