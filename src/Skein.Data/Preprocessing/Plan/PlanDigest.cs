using System.Collections;
using System.Globalization;
using System.Reflection;
using System.Security.Cryptography;

namespace Skein.Data.Preprocessing.Plan;

/// <summary>
/// Hashes a plan for the key of its cached rows. It visits every field, including those of the stages, so that a new option cannot be
/// forgotten. A digest is valid only for the build that computed it.
/// </summary>
internal static class PlanDigest
{
    private const BindingFlags AllFields = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic;

    /// <param name="plan">A <see cref="TablePlan"/>, or the options of a table without a target.</param>
    public static string Compute(object plan)
    {
        using var bytes = new MemoryStream();
        using var writer = new BinaryWriter(bytes, System.Text.Encoding.UTF8);
        Write(writer, plan);
        return Convert.ToHexStringLower(SHA256.HashData(bytes.ToArray()));
    }

    private static void Write(BinaryWriter writer, object? value)
    {
        writer.Write(value is null);
        switch (value)
        {
            case IConvertible simple:
                writer.Write(simple.ToString(CultureInfo.InvariantCulture));
                break;
            case TablePreprocessor initial:
                // Its fields include lookup tables, which are filled on first use.
                writer.Write(initial.ToJson().ToJsonString());
                break;
            case Delegate:
                throw new InvalidOperationException("a plan must not hold a delegate, because its effect cannot be hashed");
            case IEnumerable list:
                object?[] items = [.. list];
                writer.Write(items.Length);
                foreach (object? item in items) Write(writer, item);
                break;
            case not null:
                writer.Write(value.GetType().Name);
                IEnumerable<FieldInfo> fields = ListFields(value.GetType()).OrderBy(static field => field.Name, StringComparer.Ordinal);
                foreach (FieldInfo field in fields) Write(writer, field.GetValue(value));
                break;
        }
    }

    // Reflection leaves out the private fields of base classes.
    private static IEnumerable<FieldInfo> ListFields(Type? type) =>
        type is null ? [] : type.GetFields(AllFields | BindingFlags.DeclaredOnly).Concat(ListFields(type.BaseType));
}
