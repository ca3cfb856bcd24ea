using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Finds tokens that a model cannot predict because pretraining never had them. Their rows of the output projection all received the same
/// gradient and are nearly equal, so no change to the hidden state, such as LoRA's, can favor one of them. It does not load LibTorch.
/// </summary>
internal static class UntrainedTokens
{
    // As a share of the row's length. The nearest neighbor of a trained row is about its whole length away.
    private const double Near = 0.25;
    private const int ReadAtOnce = 1 << 20;

    public static int[] Among(IEnumerable<int> tokens, PretrainedModel model)
    {
        SafeTensorsEntry head = model.Weights.LanguageHead;
        return [.. tokens.Where(token => token < head.Shape[0] && HasTwin(head, token))];
    }

    public static string[] Notes(int[] tokens, PretrainedModel model) => DataReport.Printable(
    [
        .. tokens.Select(token => $"note: the base model never learned {model.Tokenizer.TextOf(token)}, which ends the answers, so that "
            + "token's embedding is trained together with the adapters"),
    ]);

    private static bool HasTwin(SafeTensorsEntry head, int token)
    {
        int width = (int)head.Shape[1], atOnce = Math.Max(1, ReadAtOnce / width);
        float[] own = new float[width], rows = new float[atOnce * width];
        head.ReadSingles((long)token * width, own);
        double limit = Near * Near * own.Sum(static value => (double)value * value);
        for (long first = 0; first < head.Shape[0]; first += atOnce)
        {
            int count = (int)Math.Min(atOnce, head.Shape[0] - first);
            head.ReadSingles(first * width, rows.AsSpan(0, count * width));
            for (int row = 0; row < count; row++)
            {
                double distance = 0;
                for (int at = 0; at < width && distance <= limit; at++)
                {
                    double difference = rows[(row * width) + at] - own[at];
                    distance += difference * difference;
                }

                if (distance <= limit && first + row != token) return true;
            }
        }

        return false;
    }
}
