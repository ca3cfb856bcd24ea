using System.Buffers;
using System.Runtime.CompilerServices;
using System.Text.RegularExpressions;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>Counts what a column's cells could be read as, in constant memory.</summary>
internal sealed partial class ColumnStatistics(string name, int capacity, bool? dayFirst)
{
    private const string Currency =
        @"(?:[A-Z]{0,2}\p{Sc}|USD|EUR|GBP|JPY|CHF|CAD|AUD|NZD|CNY|HKD|SGD|INR|KRW|BRL|MXN|SEK|NOK|DKK|PLN|CZK|HUF|RUB|TRY|ZAR|kr\.?|zł)";

    private static readonly SearchValues<char> Bases = SearchValues.Create("ACGTUNacgtun"), Bonds = SearchValues.Create("(=#[123456789");

    // A sample of the distinct values by hash, which does not depend on their order: those whose top `level` bits are zero.
    private readonly HashSet<ulong> hashes = [];
    private readonly int capacity = capacity;
    private int level, minLength = int.MaxValue, maxLength, minVector = int.MaxValue, maxVector;
    private long placeholders, leadingZeros, longIntegers, fractions, dayOnly, monthOnly, ambiguous, shortDates, bases, characters;
    private long paddedFractions, phoneNumbers, molecules, branchedMolecules, amounts;
    private string? firstAmount;
    private int minDecimals = int.MaxValue, maxDecimals;
    private double compensation;
    private ulong lastRepeat = ulong.MaxValue;

    public string Name => name;
    public long Missing { get; private set; }
    public long Values { get; private set; }
    public long Numbers { get; private set; }
    public long Infinite { get; private set; }
    public long Booleans { get; private set; }
    public long Dates { get; private set; }
    public long Vectors { get; private set; }
    public long Words { get; private set; }
    public long OtherNotation { get; private set; }
    public double Min { get; private set; } = double.PositiveInfinity;
    public double Max { get; private set; } = double.NegativeInfinity;
    public double Sum { get; private set; }
    public Spellings Spellings { get; } = new(capacity / 16);
    public NotationStatistics Notation { get; } = new();

    /// <summary>The place and text of the first cell that is not a number, date, boolean or vector, and the numbers before it.</summary>
    public (string Description, long NumbersBefore)? FirstOther { get; private set; }

    /// <summary>The values that are not placeholders such as "?" or "None".</summary>
    public long Known => Values - placeholders;
    public long Distinct => Math.Min(Values, (long)hashes.Count << level);
    public bool IsUnique => lastRepeat == ulong.MaxValue || !IsSampled(lastRepeat);

    /// <summary>
    /// Whether numbers would lose part of the values: leading zeros, the plus of phone numbers, or digits of integers beyond int64. Padded
    /// amounts such as 008.40 all have the same number of decimals, unlike codes.
    /// </summary>
    public bool HasCodes => leadingZeros > 0 || (paddedFractions > 0 && minDecimals < maxDecimals)
        || (phoneNumbers > 0 && phoneNumbers == Numbers) || (longIntegers > 0 && fractions == 0);
    public bool IsInteger => Numbers > 0 && Numbers == Known && fractions == 0 && Math.Max(-Min, Max) <= long.MaxValue;
    public bool HasUnclearShortDates => dayFirst is null && shortDates == Dates && ambiguous > 0 && dayOnly + monthOnly == 0;
    public bool IsSequence => minLength >= 8 && bases >= 0.98 * characters;

    /// <summary>Whether the values are SMILES strings. Codes such as CN-12 fit the syntax too, but have no branch, ring or bond.</summary>
    public bool HasMolecules => molecules >= 0.95 * Known && branchedMolecules >= 0.2 * Known && (Distinct > 20 || Distinct * 2 > Values);

    /// <summary>A quoted example, if the values are amounts whose currency keeps them from being numbers; otherwise null.</summary>
    public string? AmountInCurrency => amounts + Numbers >= 0.95 * Known ? firstAmount : null;

    /// <summary>Returns whether a text is SMILES with a ring, branch or bond, which no sequence of bases or amino acids has.</summary>
    public static bool IsMolecule(ReadOnlySpan<char> text) => text.ContainsAny(Bonds) && Smiles().IsMatch(text);

    public void Add(Cells cells, RawBatch batch, bool[]? isSkipped)
    {
        if (isSkipped is null && cells.Typed is { Kind: ColumnKind.Number } stored)
        {
            AddNumbers(stored.Numbers);
            return;
        }

        for (int row = 0; row < batch.Count; row++)
        {
            if (isSkipped?[row] == true) continue;
            if (cells.Typed is not { } typed) AddText(cells.TextOf(row), cells.Numbers, batch.Places, row);
            else if (typed.IsMissing(row)) Missing++;
            else
            {
                Values++;
                if (typed.Kind == ColumnKind.Vector) AddVector(typed.Vectors[row]!);
                else if (typed.Kind == ColumnKind.WholeNumber) AddNumber(typed.Integers[row]!.Value);
                else if (typed.Kind == ColumnKind.Number) AddNumber(typed.Numbers[row]);
                else if (typed.Kind == ColumnKind.Boolean) Booleans += Count(typed.Numbers[row]);
                else AddDate(typed.Numbers[row], cells.OffsetOf(row));
            }
        }
    }

    /// <summary>Whether every cell is known to be readable as the type.</summary>
    public bool Fits(ColumnType type) => type switch
    {
        ColumnType.Number => Numbers + Booleans == Known,
        ColumnType.Boolean => Booleans == Known,
        ColumnType.Vector => Vectors == Known,
        ColumnType.DateTime =>
            Dates == Known && (dayOnly + monthOnly + ambiguous == 0 || (dayFirst is null && (dayOnly > 0) != (monthOnly > 0))),
        _ => true,
    };

    public ColumnProfile Summarize(ColumnType type)
    {
        bool isText = type.ToKind() == ColumnKind.Text;
        bool isNumeric = Numbers > Infinite && (type == ColumnType.Number || (isText && Numbers == Values && !HasCodes));
        return new(name, type)
        {
            Missing = Missing + (isText ? 0 : placeholders),
            Distinct = Distinct,
            Min = isNumeric ? Min : null,
            Max = isNumeric ? Max : null,
            Mean = isNumeric && double.IsFinite(Sum) ? Math.Clamp(Sum / (Numbers - Infinite), Min, Max) : null,
            IsInteger = isNumeric && IsInteger,
            MinLength = type == ColumnType.Vector ? Math.Min(minVector, maxVector) : isText ? Math.Min(minLength, maxLength) : 0,
            MaxLength = type == ColumnType.Vector ? maxVector : isText ? maxLength : 0,
            DayFirst = dayOnly + monthOnly + ambiguous == 0 ? null : dayFirst ?? (dayOnly + monthOnly > 0 ? dayOnly > monthOnly : null),
        };
    }

    private void AddText(ReadOnlySpan<char> text, NumberParser parser, RowPlaces places, int row)
    {
        if (text.IsEmpty)
        {
            Missing++;
            return;
        }

        Values++;
        if (parser.TryParse(text, out double number))
        {
            int mark = text.LastIndexOfAny('.', ','), decimals = mark < 0 ? 0 : text.Length - mark - 1;
            (minDecimals, maxDecimals) = (Math.Min(minDecimals, decimals), Math.Max(maxDecimals, decimals));
            if (text is ['0', >= '0' and <= '9', ..]) (mark < 0 ? ref leadingZeros : ref paddedFractions)++;
            if (text is ['+', ..] && mark < 0 && number >= 1e7) phoneNumbers++;
            Notation.AddNumber(number, text, parser.Mark);
            if (number >= long.MaxValue && !text.ContainsAnyExceptInRange('0', '9') && !long.TryParse(text, out _)) longIntegers++;
            AddNumber(number);
            return;
        }

        (minLength, maxLength) = (Math.Min(minLength, text.Length), Math.Max(maxLength, text.Length));
        if (CellText.ParseBoolean(text) is { } flag) Booleans += Count(flag ? 1 : 0);
        else if (CellValues.ParseVector(text) is { } vector) AddVector(vector);
        else if (DateText.Parse(text) is var (day, month) && !(double.IsNaN(day) && double.IsNaN(month)))
        {
            AddDate(double.IsNaN(day) ? month : day, DateText.OffsetOf(text));
            if (text is [.., '/', _, _]) shortDates++;
            if (double.IsNaN(month)) dayOnly++;
            else if (double.IsNaN(day)) monthOnly++;
            else if (day != month) ambiguous++;
        }
        else
        {
            ulong hash = 14695981039346656037;
            foreach (char next in text) hash = (hash ^ next) * 1099511628211;
            int distinct = hashes.Count;
            Count(hash);
            if (CellText.IsMissingNumber(text)) placeholders++;
            else
            {
                FirstOther ??= ($"{places.Describe(row)} has {CellText.Quote(text)}", Numbers);
                if (hashes.Count > distinct) Spellings.Add(text);
            }

            if (NumberParser.IsNumber(text)) OtherNotation++;
            // Scripts without spaces have about one word per two characters.
            Words += text.Count(' ') + 1 + (text[0] >= '\u3040' ? text.Length / 2 : 0);
            characters += text.Length;
            bases += text.CountAny(Bases);
            if (Amount().IsMatch(text) && amounts++ == 0) firstAmount = CellText.Quote(text);
            if (!Smiles().IsMatch(text)) return;
            molecules++;
            if (text.ContainsAny('(', '=', '[') || Ring().IsMatch(text)) branchedMolecules++;
        }
    }

    private void AddDate(double seconds, int? offset)
    {
        Dates += Count(seconds);
        Notation.AddDate(seconds, offset);
    }

    // A file is often read before tiered compilation would reach this loop.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void AddNumbers(ReadOnlySpan<double> values)
    {
        int missing = 0;
        foreach (double value in values)
        {
            if (double.IsNaN(value)) missing++;
            else AddNumber(value);
        }

        (Missing, Values) = (Missing + missing, Values + values.Length - missing);
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private void AddNumber(double value)
    {
        Numbers += Count(value);
        if (!double.IsInteger(value)) fractions++;
        if (double.IsInfinity(value))
        {
            Infinite++;
            return;
        }

        // Kahan summation.
        double term = value - compensation, sum = Sum + term;
        (compensation, Sum, Min, Max) = (sum - Sum - term, sum, Math.Min(Min, value), Math.Max(Max, value));
    }

    private void AddVector(double[] vector)
    {
        Vectors += Count(vector.Sum());
        (minVector, maxVector) = (Math.Min(minVector, vector.Length), Math.Max(maxVector, vector.Length));
    }

    private int Count(double value) => Count(BitConverter.DoubleToUInt64Bits(value + 0.0));

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private int Count(ulong hash)
    {
        hash = Training.SplitMix64.Hash(hash);
        if (IsSampled(hash)) Sample(hash);
        return 1;
    }

    private void Sample(ulong hash)
    {
        if (!hashes.Add(hash)) lastRepeat = Math.Min(lastRepeat, hash);
        while (hashes.Count > capacity)
        {
            level++;
            hashes.RemoveWhere(kept => !IsSampled(kept));
        }
    }

    private bool IsSampled(ulong hash) => hash <= ulong.MaxValue >> level;

    // Atoms of the organic subset or in brackets, with bonds, branches and ring numbers between them.
    [GeneratedRegex(@"^(?>(?>Cl|Br|[BCNOPSFIbcnops*]|\[\d*[A-Za-z][a-z]?[@H\d+:-]*\])[-=#$:/\\().%\d]*)+$")]
    private static partial Regex Smiles();

    [GeneratedRegex(@"[A-Za-z](\d)[A-Za-z]{2,}\1")]
    private static partial Regex Ring();

    [GeneratedRegex($@"^[-+]?(?:{Currency}\s?-?\d[\d.,'\s]*|\d[\d.,'\s]*{Currency})$")]
    private static partial Regex Amount();
}
