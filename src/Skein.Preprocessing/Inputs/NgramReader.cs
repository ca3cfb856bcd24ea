namespace Skein.Preprocessing.Inputs;

/// <summary>
/// Enumerates the n-grams of a text without allocating: each token, each pair of neighboring tokens, and each piece of four characters of
/// a word between angle brackets. "Not bad" gives "not", "#&lt;not", "#not&gt;", "bad", "not bad", "#&lt;bad" and "#bad&gt;".
/// </summary>
internal ref struct NgramReader
{
    /// <summary>The number of characters that the constructor needs.</summary>
    public const int BufferLength = TokenReader.LongestToken + LongestPair + PieceLength + 1;

    private const int PieceLength = 4, LongestPair = (2 * TokenReader.LongestToken) + 1;
    private const char PieceMark = '#';

    private readonly Span<char> pair, piece;
    private TokenReader tokens;
    private int pairLength, nextPiece, pieces;

    public NgramReader(ReadOnlySpan<char> text, Span<char> buffer)
    {
        tokens = new(text, isText: true, buffer[..TokenReader.LongestToken]);
        pair = buffer.Slice(TokenReader.LongestToken, LongestPair);
        piece = buffer[^(PieceLength + 1)..];
        piece[0] = PieceMark;
    }

    public ReadOnlySpan<char> Current { get; private set; }

    /// <summary>Returns whether an n-gram is a piece of a word. A token that starts with the mark ends there.</summary>
    public static bool IsPiece(ReadOnlySpan<char> ngram) => ngram is [PieceMark, not ' ', ..];

    /// <summary>Returns the most n-grams that a text can have.</summary>
    public static int CountMax(ReadOnlySpan<char> text) => 2 * text.Length;

    public bool MoveNext()
    {
        if (pairLength > 0)
        {
            Current = pair[..pairLength];
            pairLength = 0;
            return true;
        }

        if (nextPiece == pieces) return ReadToken();
        ReadPiece();
        return true;
    }

    private bool ReadToken()
    {
        int previous = tokens.Current.Length;
        tokens.Current.CopyTo(pair);
        if (!tokens.MoveNext()) return false;

        Current = tokens.Current;
        pair[previous] = ' ';
        Current.CopyTo(pair[(previous + 1)..]);
        pairLength = previous == 0 ? 0 : previous + 1 + Current.Length;

        // A word's only piece would repeat it, and half of a surrogate pair could not be stored in JSON.
        int windows = Current.Length + 2 - PieceLength + 1;
        pieces = windows > 1 && !Current.ContainsAnyInRange('\uD800', '\uDFFF') ? windows : 0;
        nextPiece = 0;
        return true;
    }

    private void ReadPiece()
    {
        ReadOnlySpan<char> word = tokens.Current;
        for (int place = 0; place < PieceLength; place++)
        {
            int at = nextPiece + place - 1;
            piece[place + 1] = at < 0 ? '<' : at < word.Length ? word[at] : '>';
        }

        nextPiece++;
        Current = piece;
    }
}
