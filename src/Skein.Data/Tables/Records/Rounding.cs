using System.Collections.Concurrent;

namespace Skein.Data.Records;

/// <summary>A way in which a value changes between a column and a member.</summary>
/// <param name="effect">Its description, which follows the member's name.</param>
/// <param name="isDefault">Whether release 0.3.0 documented it, so that programs rely on it.</param>
internal sealed class ValueLoss(string effect, bool isDefault)
{
    public static ValueLoss DecimalPlaces { get; } = new($"is rounded to {StoredValues.DecimalScale} decimal places", isDefault: true);

    public static ValueLoss Ticks { get; } = new("is rounded to microseconds", isDefault: true);

    public static ValueLoss Nanoseconds { get; } = new("is read without its nanoseconds", isDefault: true);

    public static ValueLoss EmptyString { get; } = new("gets null for an empty string", isDefault: true);

    public static ValueLoss NaN { get; } = new("gets null for NaN", isDefault: true);

    public static ValueLoss Surrogate { get; } = new("loses half of a surrogate pair", isDefault: false);

    public static ValueLoss ListDigits { get; } = new("has elements that are rounded to float64", isDefault: false);

    public string Effect => effect;

    public bool IsDefault => isDefault;
}

/// <summary>Decides which losses a map accepts, and records those that the program has not asked for. Thread-safe.</summary>
/// <param name="isAllowed">The value of <c>MapOptions.AllowRounding</c>.</param>
/// <param name="hasExactTypes">False for a map that release 0.3.0 began, which must be able to finish.</param>
internal sealed class Rounding(bool? isAllowed, bool hasExactTypes)
{
    /// <summary>The most losses that a receipt stores, and that the warning names.</summary>
    public const int MaxNamed = 20;

    private readonly ConcurrentDictionary<(string Member, ValueLoss Loss), bool> accepted = [];

    public bool TryAccept(string member, ValueLoss loss)
    {
        if (isAllowed is { } decided) return decided;
        if (hasExactTypes && !loss.IsDefault) return false;
        return accepted.GetOrAdd((member, loss), true);
    }

    public string[] ListLosses() => accepted.IsEmpty
        ? []
        : [.. accepted.Keys.Select(static one => $"'{one.Member}' {one.Loss.Effect}").Order(StringComparer.Ordinal).Take(MaxNamed)];
}
