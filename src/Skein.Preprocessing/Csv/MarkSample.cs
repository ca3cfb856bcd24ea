namespace Skein.Preprocessing.Csv;

/// <summary>The evidence for a decimal mark in the first cells of one file's column.</summary>
/// <param name="Proven">The mark of the first number that allows only one, or 0.</param>
/// <param name="Unclear">If no mark is proven, the first number that allows both, such as 1.250; or null.</param>
internal readonly record struct MarkSample(char Proven, string? Unclear)
{
    private static readonly NumberParser Point = new('.'), Comma = new(',');

    public static MarkSample Take(int rows, Func<int, ReadOnlySpan<char>> cell)
    {
        string? unclear = null;
        for (int row = 0; row < rows; row++)
        {
            ReadOnlySpan<char> text = cell(row);
            if (!text.ContainsAny('.', ',') || !text.ContainsAnyInRange('0', '9')) continue;
            bool fitsPoint = Point.TryParse(text, out _), fitsComma = Comma.TryParse(text, out _);
            if (fitsPoint != fitsComma) return new(fitsPoint ? '.' : ',', null);
            if (!fitsPoint) break;
            unclear ??= text.ToString();
        }

        return new('\0', unclear);
    }
}
