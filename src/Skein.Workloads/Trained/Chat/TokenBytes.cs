using System.Text;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Trained.Gguf;

namespace Skein.Workloads.Trained.Chat;

/// <summary>Finds the UTF-8 bytes that each token adds to a generated text.</summary>
internal static class TokenBytes
{
    private static readonly Dictionary<char, byte> Alphabet =
        Enumerable.Range(0, 256).ToDictionary(static value => GgufTokenizer.SpellByte(value)[0], static value => (byte)value);

    /// <param name="tokenizer">The model's tokenizer.</param>
    /// <param name="decoder">Decodes generated text.</param>
    public static byte[][] List(TextTokenizer tokenizer, TextTokenizer decoder)
    {
        var pretrained = tokenizer as PretrainedTokenizer;
        // A token at the start of a text may lose its space.
        int[] word = [.. pretrained?.Encode("a", addSpecialTokens: false) ?? []];
        return [.. Enumerable.Range(0, tokenizer.Vocabulary).Select(Spell)];

        byte[] Spell(int token)
        {
            if (tokenizer.Name == "bytes") return [(byte)token];
            string text = decoder.Continuation([.. word, token], word.Length);
            return pretrained is not null && text.Contains('\uFFFD') ? SpellPart(pretrained.TextOf(token)) : Encoding.UTF8.GetBytes(text);
        }
    }

    // A part of a character cannot be decoded, so it is read from the vocabulary.
    private static byte[] SpellPart(string token)
    {
        if (token is ['<', '0', 'x', _, _, '>']) return Convert.FromHexString(token.AsSpan(3, 2));
        return token.All(Alphabet.ContainsKey) ? [.. token.Select(static letter => Alphabet[letter])] : [];
    }
}
