namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>Decodes lossless JPEG with any predictor. JpegLibrary 0.4 is no substitute: it gets four of the seven wrong.</summary>
internal sealed class LosslessJpegCodec : DicomCodec
{
    protected override string Name => "lossless JPEG";

    protected override int SignatureBytes => 2;

    protected override byte[] Decode(byte[] frame, DicomHeader header, DicomPixels format) =>
        CodedSamples.Pack(new LosslessJpegFrame(header, format).Decode(frame), format);
}
